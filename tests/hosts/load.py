"""Usage: load.py ADDRESS PER_SECOND. Sends requests to the service `static` until SIGTERM, and then prints the totals.

Each request has its own connection and is not retried. They alternate between the route and the published port.
"""

import asyncio
import itertools
import signal
import sys
import time

# Above the kernel's first two retransmissions of a SYN, after 1 and 3 seconds.
TIMEOUT = 5


async def get(address: str, port: int) -> bytes:
    reader, writer = await asyncio.open_connection(address, port)
    try:
        writer.write(b"GET / HTTP/1.1\r\nHost: static.test\r\nConnection: close\r\n\r\n")
        return await reader.read()
    finally:
        writer.close()


async def request(address: str, port: int, served: list[float]) -> None:
    started = time.strftime("%T")
    try:
        response = await asyncio.wait_for(get(address, port), TIMEOUT)
    except OSError as error:
        print(f"error at {started} on port {port}: {error!r}")
        return
    if response.startswith(b"HTTP/1.1 200") and b"hello" in response:
        served.append(time.monotonic())
    else:
        print(f"error at {started} on port {port}: {response[:40]!r}")


async def main(address: str, per_second: int) -> None:
    stop = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stop.set)
    print("started", flush=True)
    start = time.monotonic()
    served: list[float] = []
    running: set[asyncio.Task[None]] = set()
    count = 0
    while not stop.is_set():
        task = asyncio.create_task(request(address, 8080 if count % 2 else 80, served))
        running.add(task)
        task.add_done_callback(running.discard)
        count += 1
        await asyncio.sleep(start + count / per_second - time.monotonic())
    end = time.monotonic()
    await asyncio.gather(*running)
    # The few responses that arrive after the last request say nothing about the service between them.
    times = [start, *(at for at in served if at < end), end]
    print("requests", count)
    print("failed", count - len(served))
    print(f"longest_gap {max(later - earlier for earlier, later in itertools.pairwise(times)):.2f}")


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1], int(sys.argv[2])))
