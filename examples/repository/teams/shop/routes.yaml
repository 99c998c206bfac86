# pyservectl apply teams/shop --var-file environments/staging.env
cluster: ${CLUSTER}
team: shop
variables:
  CLUSTER:
  DOMAIN:
  SHOP_HOST:
server:
  defaults: {preserve_host: true}
  reverse_proxy:
    - name: shop
      hosts: ["shop.${DOMAIN}"]
      backends: ["${SHOP_HOST}:3000"]
    - name: shop-api
      hosts: ["shop.${DOMAIN}"]
      path: /api
      backends: ["${SHOP_HOST}:3001"]
      request_headers:
        set: {Authorization: {env: SHOP_API_TOKEN}}
