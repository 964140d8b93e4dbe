"""Forwards 127.0.0.1:PORT to BACKEND:PORT. Arguments: BACKEND PORT."""

import asyncio
import sys

BACKEND, PORT = sys.argv[1], int(sys.argv[2])


async def copy(reader, writer):
    try:
        while data := await reader.read(65536):
            writer.write(data)
            await writer.drain()
    finally:
        writer.close()


async def forward(from_client, to_client):
    from_server, to_server = await asyncio.open_connection(BACKEND, PORT)
    await asyncio.gather(copy(from_client, to_server), copy(from_server, to_client), return_exceptions=True)


async def main():
    server = await asyncio.start_server(forward, "127.0.0.1", PORT)
    await server.serve_forever()


asyncio.run(main())
