"""A mock of the part of GitHub's API that `gh release` uses, for one release.

Usage: github.py SOCKET DIRECTORY. Keeps the release in DIRECTORY/release.json and its files in DIRECTORY/assets/.
"""

import json
import sys
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from socketserver import ThreadingUnixStreamServer
from urllib.parse import parse_qs, urlsplit

SOCKET, DIRECTORY = sys.argv[1], Path(sys.argv[2])
RELEASE, ASSETS = DIRECTORY / "release.json", DIRECTORY / "assets"
# gh sends every request to the socket, whatever the host.
URL = "https://github.invalid/releases/1"


def release():
    assets = [{"name": file.name, "url": f"{URL}/assets/{file.name}"} for file in ASSETS.iterdir()]
    links = {"url": URL, "html_url": URL, "upload_url": f"{URL}/assets"}
    return {**json.loads(RELEASE.read_text()), **links, "id": 1, "assets": assets, "published_at": "2000-01-01T00:00:00Z"}


def respond(method, url, body):
    """Returns the status code and the JSON response."""
    if url.path == "/graphql":
        found = {"release": draft()} if b"release(" in body else {"ref": {"id": "tag"}}
        return 200, {"data": {"repository": found}}
    if method == "POST" and url.path.endswith("/releases") and not RELEASE.exists():
        RELEASE.write_bytes(body)
        return 201, release()
    if method == "GET" and url.path.endswith("/releases"):
        return 200, [release()] if RELEASE.exists() else []
    if not RELEASE.exists():
        return 404, {"message": "Not Found"}
    return respond_for_release(method, url, body)


def draft():
    return {"databaseId": 1, "isDraft": release()["draft"]} if RELEASE.exists() else None


def respond_for_release(method, url, body):
    if method == "GET":
        # GitHub does not find a draft by its tag.
        is_hidden = "/tags/" in url.path and release()["draft"]
        return (404, {"message": "Not Found"}) if is_hidden else (200, release())
    if method == "PATCH":
        RELEASE.write_text(json.dumps({**release(), **json.loads(body)}))
        return 200, release()
    if method == "DELETE":
        (ASSETS / Path(url.path).name).unlink()
        return 200, {}
    file = ASSETS / Path(parse_qs(url.query)["name"][0]).name
    if file.exists():
        return 422, {"message": "already_exists"}
    file.write_bytes(body)
    return 201, {"name": file.name}


class Handler(BaseHTTPRequestHandler):
    def handle_request(self):
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        code, response = respond(self.command, urlsplit(self.path), body)
        self.send_response(code)
        self.send_header("Content-Type", "application/json")
        self.end_headers()
        self.wfile.write(json.dumps(response).encode())

    do_GET = do_POST = do_PATCH = do_DELETE = handle_request

    def address_string(self):
        return "gh"


class Server(ThreadingUnixStreamServer):
    # gh uploads several files at once.
    request_queue_size = 32


ASSETS.mkdir()
Server(SOCKET, Handler).serve_forever()
