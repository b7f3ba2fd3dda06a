"""An HTTP server that sends prepared responses and records the requests."""

import json
import threading
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl, urlsplit


class Script:
    """Responses by call, such as `GET /runs/1`. The last response of a call is repeated.

    A response is JSON, or a function of the request that returns it. A tuple has status, JSON or text, and headers.
    """

    def __init__(self, answers):
        self.answers = {
            call: list(responses) if isinstance(responses, list) else [responses] for call, responses in answers.items()
        }
        self.requests = []

    def answer(self, request):
        self.requests.append(request)
        responses = self.answers.get(f"{request['method']} {request['path']}")
        if responses is None:
            return 404, {"code": "not_found", "status": 404, "message": "There is nothing here.", "errors": {}}, {}
        response = responses.pop(0) if len(responses) > 1 else responses[0]
        response = response(request) if callable(response) else response
        return response if isinstance(response, tuple) else (200, response, {})

    def of(self, path):
        return [request for request in self.requests if request["path"] == path]


@contextmanager
def serving(script, base="/api/v1"):
    """Serve the script on this machine. Yield the address."""

    class Handler(BaseHTTPRequestHandler):
        def handle_one(self):
            split = urlsplit(self.path)
            raw = self.rfile.read(int(self.headers["Content-Length"] or 0))
            status, body, headers = script.answer(
                {
                    "method": self.command,
                    "path": split.path.removeprefix(base),
                    "query": dict(parse_qsl(split.query)),
                    "headers": dict(self.headers),
                    "body": json.loads(raw) if raw else None,
                }
            )
            text = body if isinstance(body, str) else json.dumps(body)
            self.send_response(status)
            for name, value in headers.items():
                self.send_header(name, value)
            self.send_header("Content-Length", str(len(text.encode())))
            self.end_headers()
            self.wfile.write(text.encode())

        do_GET = do_POST = do_PATCH = do_DELETE = handle_one  # noqa: N815 - the server's own names

        def log_message(self, *_):
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        try:
            yield f"http://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()
            thread.join()
