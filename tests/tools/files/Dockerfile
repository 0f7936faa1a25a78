# The links let a container that mounts the host's /usr run its programs.
FROM scratch
COPY busybox /bin/busybox
RUN ["/bin/busybox", "--install", "-s", "/bin"]
RUN mkdir -p /tmp /run /var /www && ln -s usr/lib usr/lib64 / && ln -s ../run /var/run && echo hello >/www/index.html
ENV PATH=/usr/local/bin:/usr/bin:/bin
CMD ["sh", "-c", "trap exit TERM; httpd -f -h /www & wait"]
