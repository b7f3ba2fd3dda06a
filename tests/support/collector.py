"""An OpenTelemetry collector that receives the traces of a stack, and the reports of Sentry's SDK."""

import gzip
import json
import threading
from collections import defaultdict
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from uuid import UUID

import brotli
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest

from support.stores import poll


class Collector:
    """Receives spans by OTLP over HTTP. Also receives calls of `http.request` and stores their headers."""

    def __init__(self):
        self.spans = defaultdict(list)
        self.called = []
        self.received = []
        """The bodies of the requests that contained spans."""
        self.reports = []
        """The errors and check-ins for Sentry."""
        collector = self

        class Handler(BaseHTTPRequestHandler):
            def do_POST(self):
                body = self.rfile.read(int(self.headers["Content-Length"]))
                if self.path == "/v1/traces":
                    collector.received.append(body)
                    collector.handle(ExportTraceServiceRequest.FromString(body))
                elif self.path.endswith("/envelope/"):
                    decompress = brotli.decompress if self.headers["Content-Encoding"] == "br" else gzip.decompress
                    collector.reports.extend(map(json.loads, decompress(body).splitlines()[2::2]))
                else:
                    collector.called.append(dict(self.headers))
                self.send_response(200)
                self.send_header("Content-Length", "0")
                self.end_headers()

            def log_message(self, *_):
                pass

        self.server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        self.url = f"http://127.0.0.1:{self.server.server_port}"
        threading.Thread(target=self.server.serve_forever, daemon=True).start()

    def handle(self, request):
        for resource in request.resource_spans:
            [service] = [each.value.string_value for each in resource.resource.attributes if each.key == "service.name"]
            for scope in resource.scope_spans:
                for span in scope.spans:
                    self.spans[span.trace_id.hex()].append((service, span))

    def trace(self, run, *names):
        """Wait for the spans of a run with these names, and return them by name."""
        trace_id = UUID(run["id"]).hex

        def named_spans():
            spans = {span.name: (service, span) for service, span in list(self.spans[trace_id])}
            return spans if spans.keys() >= set(names) else None

        return poll(named_spans, within=20)
