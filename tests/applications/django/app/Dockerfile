FROM debian-packages
WORKDIR /app
COPY archive.py .
