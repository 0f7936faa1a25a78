FROM scratch
COPY busybox serve.py /bin/
RUN ["/bin/busybox", "--install", "-s", "/bin"]
RUN mkdir -p /etc && printf 'root:x:0:0::/:/bin/sh\nguest:x:1000:1000::/:/bin/sh\n' >/etc/passwd
ENV PATH=/bin:/usr/bin:/usr/lib/postgresql/15/bin
