//! A real Traefik that reads the API socket.
