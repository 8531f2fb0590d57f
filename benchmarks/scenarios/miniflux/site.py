"""The website and feed that Miniflux's API tests subscribe to. Usage: site.py PORT."""

import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

PAGE = """<!DOCTYPE html>
<html><head><title>Miniflux</title>
<link rel="alternate" type="application/atom+xml" title="Miniflux Releases" href="/feed.xml">
<link rel="icon" href="/icon.svg">
</head><body><article><p>The full notes of this release, which the feed only summarizes.</p></article></body></html>
"""
ICON = '<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 1 1"><rect width="1" height="1"/></svg>'
# A test searches for "2.0.8" and expects one entry. Others need an enclosure.
ENTRIES = "".join(
    f"""<entry><id>urn:release:{n}</id><title>Miniflux 2.0.{n}</title><updated>2024-01-0{n}T00:00:00Z</updated>
<link href="/releases/{n}"/><link rel="enclosure" type="audio/mpeg" length="1000" href="/releases/{n}.mp3"/>
<content>A new release.</content></entry>"""
    for n in range(9, 4, -1)
)
FEED = f"""<?xml version="1.0" encoding="utf-8"?>
<feed xmlns="http://www.w3.org/2005/Atom"><id>urn:releases</id><title>Miniflux</title><link href="/"/>{ENTRIES}</feed>
"""
FILES = {"/feed.xml": ("application/atom+xml", FEED), "/icon.svg": ("image/svg+xml", ICON)}


class Handler(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        kind, text = FILES.get(self.path.partition("?")[0], ("text/html", PAGE))
        body = text.encode()
        self.send_response(200)
        self.send_header("Content-Type", kind)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, format: str, *args: object) -> None:
        pass


if __name__ == "__main__":
    ThreadingHTTPServer(("127.0.0.1", int(sys.argv[1])), Handler).serve_forever()
