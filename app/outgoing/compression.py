"""Decompresses the body of a response up to a size, because a small body can expand to gigabytes."""

import sys
import zlib
from collections.abc import Callable
from contextlib import suppress
from typing import Any

import brotli

if sys.version_info >= (3, 14):
    from compression import zstd
else:
    from backports import zstd

MAX_WINDOW_LOG = 23
"""Zstandard may use a window of 8 MiB in HTTP (RFC 9659). A response could otherwise ask for 128 MiB of memory."""


def decompress(raw: bytearray, encoding: str, size: int) -> bytes:
    """Return at most `size` bytes of a body.

    A body with a wrong or unknown encoding, or with several, is returned unchanged, because the status decides.
    """
    for read in _READERS.get(encoding.lower(), ()):
        with suppress(zlib.error, brotli.error, zstd.ZstdError, EOFError):
            return read(bytes(raw), size)[:size]
    return bytes(raw[:size])


def _gzip(raw: bytes, size: int) -> bytes:
    return _read_parts(raw, size, lambda: zlib.decompressobj(wbits=zlib.MAX_WBITS | 32))


def _bare_deflate(raw: bytes, size: int) -> bytes:
    return _read_parts(raw, size, lambda: zlib.decompressobj(wbits=-zlib.MAX_WBITS))


def _zstandard(raw: bytes, size: int) -> bytes:
    options: dict[int, int] = {zstd.DecompressionParameter.window_log_max: MAX_WINDOW_LOG}
    return _read_parts(raw, size, lambda: zstd.ZstdDecompressor(options=options))


def _brotli(raw: bytes, size: int) -> bytes:
    unpacker = brotli.Decompressor()
    body: bytes = unpacker.process(raw, output_buffer_limit=size)
    if not body and not unpacker.is_finished():
        raise EOFError
    return body


def _read_parts(raw: bytes, size: int, create: Callable[[], Any]) -> bytes:
    """Read compressed parts that follow each other. Ignore other bytes after the first part."""
    unpacker = create()
    body: bytes = unpacker.decompress(raw, size)
    if not body and not unpacker.eof:
        raise EOFError
    with suppress(zlib.error, zstd.ZstdError):
        while unpacker.unused_data and len(body) < size:
            rest, unpacker = unpacker.unused_data, create()
            body += unpacker.decompress(rest, size - len(body))
    return body


_DEFLATE = (_gzip, _bare_deflate)  # some servers send deflate without its header
_READERS: dict[str, tuple[Callable[[bytes, int], bytes], ...]] = {
    "gzip": _DEFLATE,
    "x-gzip": _DEFLATE,
    "deflate": _DEFLATE,
    "br": (_brotli,),
    "zstd": (_zstandard,),
}
