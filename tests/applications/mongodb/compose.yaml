# It names no volume, so the data is in the image's own.
services:
  mongo:
    image: mongo
    restart: always
