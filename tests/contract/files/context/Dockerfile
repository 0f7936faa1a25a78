FROM scratch
COPY Dockerfile /
LABEL a=b
