"""Usage: writes.py postgres|redis HOST. Stores rising numbers, and prints each acknowledged one with the time."""

import itertools
import sys
import time
from collections.abc import Callable

import psycopg2
import redis


def connect(kind: str, host: str) -> Callable[[int], object]:
    if kind == "redis":
        client = redis.Redis(host, socket_timeout=1)
        return lambda number: client.rpush("numbers", number)
    connection = psycopg2.connect(
        host=host, user="postgres", password="open sesame", connect_timeout=2, tcp_user_timeout=1000
    )
    connection.autocommit = True
    return lambda number: connection.cursor().execute("INSERT INTO numbers VALUES (%s)", [number])


write = None
for number in itertools.count(1):
    try:
        write = write or connect(sys.argv[1], sys.argv[2])
        write(number)
        print(number, time.time(), flush=True)
    except (psycopg2.Error, redis.RedisError):
        write = None
    time.sleep(0.05)
