# The default config of pyserve up, for its two demo backends. Ports 3001 and 3002 are replaced
# with the actual ports.
server:
  host: 127.0.0.1
  port: 8080
  defaults: {preserve_host: true} # redirects and browser WebSockets require the public host name
  reverse_proxy:
    - path: /api          # /api/hello is forwarded as /hello, to one of two backends
      backends:
        - {host: 127.0.0.1, port: 3001}
        - {host: 127.0.0.1, port: 3002}
    - path: /ws           # WebSocket upgrades are detected automatically
      host: 127.0.0.1
      port: 3001
    - path: /             # everything else
      host: 127.0.0.1
      port: 3002
