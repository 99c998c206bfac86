# pyservectl apply teams/blog --team blog --var-file environments/staging.env
cluster: ${CLUSTER}
variables:
  CLUSTER:
  DOMAIN:
  BLOG_HOST:
server:
  reverse_proxy:
    - name: blog
      hosts: ["blog.${DOMAIN}"]
      host: ${BLOG_HOST}
      port: 4000
      compression: true
