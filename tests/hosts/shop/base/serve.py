"""Answers every request on port 80 with "hello". After SIGTERM, it finishes the open requests and exits."""

import asyncio
import signal


async def respond(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    try:
        await reader.readuntil(b"\r\n\r\n")
        writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 6\r\nConnection: close\r\n\r\nhello\n")
    except (OSError, asyncio.IncompleteReadError):
        pass
    writer.close()


async def main() -> None:
    stop = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stop.set)
    # A short backlog, such as that of busybox's httpd, drops connections whenever this machine is busy.
    server = await asyncio.start_server(respond, "0.0.0.0", 80, backlog=4096)
    await stop.wait()
    server.close()
    while len(asyncio.all_tasks()) > 1:
        await asyncio.sleep(0.05)


asyncio.run(main())
