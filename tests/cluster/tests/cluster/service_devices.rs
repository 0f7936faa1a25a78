//! Tests of devices, privileged mode and shm size in services.
