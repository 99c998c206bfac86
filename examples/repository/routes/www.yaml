server:
  reverse_proxy:
    - {path: /healthz, match: exact, respond: {body: "ok ${CLUSTER}"}}
    - hosts: ["${DOMAIN}"]
      redirect: {to: "https://shop.${DOMAIN}$request_uri"}
