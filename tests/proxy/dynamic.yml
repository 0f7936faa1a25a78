http:
  middlewares:
    everywhere:
      headers:
        customResponseHeaders: {X-Entry-Point: websecure, X-Order: entry point}
    hardened:
      chain:
        middlewares: [security, gzip]
    security:
      headers:
        stsSeconds: 31536000
        stsIncludeSubdomains: true
        stsPreload: true
        frameDeny: true
        contentTypeNosniff: true
        browserXssFilter: true
        referrerPolicy: same-origin
        contentSecurityPolicy: default-src 'self'
        permissionsPolicy: camera=()
    gzip:
      compress: {}
  serversTransports:
    unverified: {insecureSkipVerify: true}
  routers:
    from-file: {rule: "Host(`file.test`)", service: echo@swarm}
