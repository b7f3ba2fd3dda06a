"""The cause of a failed request, from its status or its error code. Texts of libcurl change between versions."""

from http import HTTPStatus

import pycurl

from app.monitoring import causes
from app.outgoing import safe_http
from app.outgoing.exchange import Request, RequestFailed

E_HTTP2_STREAM = 92
"""libcurl's error for a stream that the receiver has reset. pycurl has no name for it."""

CAUSES_BY_CODE = {
    pycurl.E_COULDNT_RESOLVE_HOST: causes.UNRESOLVED,
    pycurl.E_COULDNT_CONNECT: causes.UNREACHABLE,
    pycurl.E_SSL_CONNECT_ERROR: causes.INSECURE,
    pycurl.E_PEER_FAILED_VERIFICATION: causes.INSECURE,
    pycurl.E_GOT_NOTHING: causes.DISCONNECTS,
    pycurl.E_SEND_ERROR: causes.DISCONNECTS,
    pycurl.E_RECV_ERROR: causes.DISCONNECTS,
    pycurl.E_HTTP2: causes.DISCONNECTS,
    E_HTTP2_STREAM: causes.DISCONNECTS,
}


def of_status(request: Request, status: int) -> str | None:
    """Return the cause of an unexpected status, unless it concerns only this request."""
    if status != HTTPStatus.TOO_MANY_REQUESTS and status < HTTPStatus.INTERNAL_SERVER_ERROR:
        return None
    return causes.ANSWERS.format(host=safe_http.origin(request.receiver.url), status=status)


def of_error(request: Request, error: TimeoutError | RequestFailed | safe_http.AddressRefused) -> str | None:
    """Return the cause of a request without a response, if it is known."""
    peer = request.receiver
    if isinstance(error, TimeoutError):
        cause = causes.SILENT
    elif isinstance(error, safe_http.AddressRefused):
        cause = causes.PRIVATE
    elif error.code in CAUSES_BY_CODE:
        cause = CAUSES_BY_CODE[error.code]
    else:
        return None
    if request.proxy and cause in {causes.UNRESOLVED, causes.UNREACHABLE}:
        peer = request.proxy
    return cause.format(host=peer.host, port=peer.port)
