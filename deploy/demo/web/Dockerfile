FROM 10.98.0.100:5000/busybox:1
RUN mkdir /www
COPY serve.sh /
ARG WEB_VERSION=1
ENV WEB_VERSION=$WEB_VERSION
CMD ["sh", "/serve.sh"]
