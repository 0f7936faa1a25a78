# A stack for Traefik, with each middleware that `shoal route import` converts.
services:
  echo:
    image: 10.98.0.100:5000/busybox:1
    command: [/usr/bin/python3, /echo.py]
    init: true
    configs: [{source: echo, target: /echo.py}, {source: certificate, target: /task.pem}]
    volumes: ["/usr:/usr:ro", "/lib:/lib:ro", "/lib64:/lib64:ro"]
    deploy:
      replicas: 2
      labels:
        traefik.enable: "true"
        traefik.http.services.echo.loadbalancer.server.port: "80"
        traefik.http.services.tls.loadbalancer.server.port: "443"
        traefik.http.services.tls.loadbalancer.server.scheme: https
        traefik.http.services.tls.loadbalancer.serversTransport: unverified@file
        traefik.http.services.sticky.loadbalancer.server.port: "8080"
        traefik.http.services.sticky.loadbalancer.sticky.cookie: "true"

        traefik.http.routers.site.rule: Host(`site.test`) || Host(`alias.test`)
        traefik.http.routers.site.priority: "1"
        traefik.http.routers.site.service: echo

        traefik.http.routers.upgrade.rule: Host(`site.test`)
        traefik.http.routers.upgrade.entrypoints: web
        traefik.http.routers.upgrade.middlewares: upgrade
        traefik.http.routers.upgrade.service: echo
        traefik.http.middlewares.upgrade.redirectScheme.scheme: https
        traefik.http.middlewares.upgrade.redirectScheme.permanent: "true"

        traefik.http.routers.plain.rule: Host(`plain.test`)
        traefik.http.routers.plain.entrypoints: web
        traefik.http.routers.plain.service: echo

        traefik.http.routers.tls.rule: Host(`tls.test`)
        traefik.http.routers.tls.service: tls

        traefik.http.routers.sticky.rule: Host(`sticky.test`)
        traefik.http.routers.sticky.service: sticky

        traefik.http.routers.headers.rule: Host(`site.test`) && PathPrefix(`/headers`)
        traefik.http.routers.headers.middlewares: headers
        traefik.http.routers.headers.service: echo
        traefik.http.middlewares.headers.headers.customRequestHeaders.X-Price: $$5
        traefik.http.middlewares.headers.headers.customRequestHeaders.X-Debug: ""
        traefik.http.middlewares.headers.headers.customRequestHeaders.X-Forwarded-Proto: wss
        traefik.http.middlewares.headers.headers.customResponseHeaders.X-Powered-By: ""
        traefik.http.middlewares.headers.headers.customResponseHeaders.X-Order: router

        traefik.http.routers.hardened.rule: Host(`site.test`) && PathPrefix(`/hardened`)
        traefik.http.routers.hardened.middlewares: hardened@file
        traefik.http.routers.hardened.service: echo

        traefik.http.routers.strip.rule: Host(`site.test`) && PathPrefix(`/strip`)
        traefik.http.routers.strip.middlewares: strip
        traefik.http.routers.strip.service: echo
        traefik.http.middlewares.strip.stripPrefix.prefixes: /strip,/swap,/part

        traefik.http.routers.part.rule: Host(`site.test`) && PathPrefix(`/part/v1`)
        traefik.http.routers.part.middlewares: strip
        traefik.http.routers.part.service: echo

        traefik.http.routers.add.rule: Host(`site.test`) && PathPrefix(`/add`)
        traefik.http.routers.add.middlewares: add
        traefik.http.routers.add.service: echo
        traefik.http.middlewares.add.addPrefix.prefix: /v2

        traefik.http.routers.swap.rule: Host(`site.test`) && PathPrefix(`/swap`)
        traefik.http.routers.swap.middlewares: strip,add
        traefik.http.routers.swap.service: echo

        traefik.http.routers.rewrite.rule: Host(`site.test`) && PathPrefix(`/old`)
        traefik.http.routers.rewrite.middlewares: rewrite
        traefik.http.routers.rewrite.service: echo
        traefik.http.middlewares.rewrite.replacePathRegex.regex: ^/old/(.*)
        traefik.http.middlewares.rewrite.replacePathRegex.replacement: /new/$$1

        traefik.http.routers.www.rule: Host(`www.site.test`)
        traefik.http.routers.www.middlewares: www
        traefik.http.routers.www.service: echo
        traefik.http.middlewares.www.redirectRegex.regex: ^https?://www\.site\.test/(.*)
        traefik.http.middlewares.www.redirectRegex.replacement: https://site.test/$${1}
        traefik.http.middlewares.www.redirectRegex.permanent: "true"

        traefik.http.routers.near.rule: Host(`site.test`) && PathPrefix(`/near`)
        traefik.http.routers.near.middlewares: near
        traefik.http.routers.near.service: echo
        traefik.http.middlewares.near.ipAllowList.sourceRange: 10.98.0.2/32, 192.0.2.0/24

        traefik.http.routers.far.rule: Host(`site.test`) && PathPrefix(`/far`)
        traefik.http.routers.far.middlewares: far
        traefik.http.routers.far.service: echo
        traefik.http.middlewares.far.ipAllowList.sourceRange: 192.0.2.0/24

        traefik.http.routers.staff.rule: Host(`site.test`) && PathPrefix(`/staff`)
        traefik.http.routers.staff.middlewares: staff
        traefik.http.routers.staff.service: echo
        traefik.http.middlewares.staff.basicAuth.users: ${USERS}
        traefik.http.middlewares.staff.basicAuth.removeHeader: "true"

        traefik.http.routers.members.rule: Host(`site.test`) && PathPrefix(`/members`)
        traefik.http.routers.members.middlewares: members
        traefik.http.routers.members.service: echo
        traefik.http.middlewares.members.forwardAuth.address: http://echo/check?realm=members
        traefik.http.middlewares.members.forwardAuth.authResponseHeaders: Remote-User,Remote-Groups,Remote-Question

        traefik.http.routers.limited.rule: Host(`site.test`) && PathPrefix(`/limited`)
        traefik.http.routers.limited.middlewares: limited
        traefik.http.routers.limited.service: echo
        traefik.http.middlewares.limited.rateLimit.average: "1"
        traefik.http.middlewares.limited.rateLimit.period: 1h
        traefik.http.middlewares.limited.rateLimit.burst: "2"

        traefik.http.routers.small.rule: Host(`site.test`) && PathPrefix(`/small`)
        traefik.http.routers.small.middlewares: small,again
        traefik.http.routers.small.service: echo
        traefik.http.middlewares.small.buffering.maxRequestBodyBytes: "100"
        traefik.http.middlewares.again.retry.attempts: "2"

        traefik.http.routers.app.rule: Host(`app.test`)
        traefik.http.routers.app.middlewares: login
        traefik.http.routers.app.service: echo
        traefik.http.middlewares.login.forwardAuth.address: http://login:4180/
        traefik.http.middlewares.login.forwardAuth.authResponseHeaders: X-Auth-Request-User

  login:
    image: 10.98.0.100:5000/busybox:1
    # Only the password form is used. The provider is required, so it points at a closed port.
    command: >
      /tools/oauth2-proxy --http-address=:4180 --reverse-proxy --upstream=static://202 --set-xauthrequest
      --htpasswd-file=/users --email-domain=* --cookie-secret=0123456789abcdef --client-id=none --client-secret=none
      --provider=keycloak --login-url=http://127.0.0.1:1 --redeem-url=http://127.0.0.1:1 --validate-url=http://127.0.0.1:1
    configs: [{source: users, target: /users}]
    volumes: ["${TOOLS}:/tools:ro", "/lib:/lib:ro", "/lib64:/lib64:ro"]
    deploy:
      labels:
        - traefik.enable=true
        - traefik.http.routers.login.rule=Host(`app.test`) && PathPrefix(`/oauth2/`)
        - traefik.http.services.login.loadbalancer.server.port=4180

configs:
  echo: {file: echo.py}
  certificate: {file: task.pem}
  users: {file: staff-users.htpasswd}
