# pyservectl apply teams/blog --var-file environments/staging.env
cluster: ${CLUSTER}
team: blog
variables:
  CLUSTER:
  DOMAIN:
  BLOG_HOST:
server:
  defaults: {preserve_host: true}
  reverse_proxy:
    - name: blog
      hosts: ["blog.${DOMAIN}"]
      backends: ["${BLOG_HOST}:4000"]
      compression: true
