# The hosts have no registry. PostgreSQL, Redis and Traefik are the host's programs, which the services mount.
FROM scratch
COPY busybox count database /bin/
RUN ["/bin/busybox", "--install", "-s", "/bin"]
RUN mkdir -p /etc /www && printf 'root:x:0:0::/:/bin/sh\nguest:x:1000:1000::/:/bin/sh\n' >/etc/passwd && echo built >/www/image
ENV PATH=/bin:/usr/bin:/usr/local/bin:/usr/lib/postgresql/15/bin
