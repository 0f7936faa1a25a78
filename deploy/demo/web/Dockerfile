FROM 10.98.0.100:5000/busybox:1
RUN mkdir /www
COPY serve.sh /
ARG VERSION=1
ENV VERSION=$VERSION
CMD ["sh", "/serve.sh"]
