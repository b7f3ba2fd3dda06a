"""Decompresses the body of a response up to a size, because a small body can expand to gigabytes."""

import sys
import zlib
from collections.abc import Callable
from contextlib import suppress
from typing import Any, NamedTuple

import brotli

if sys.version_info >= (3, 14):
    from compression import zstd
else:
    from backports import zstd

MAX_WINDOW_LOG = 23
"""Zstandard may use a window of 8 MiB in HTTP (RFC 9659). A response could otherwise ask for 128 MiB of memory."""

SIGNATURES = (b"\x1f\x8b", b"\x28\xb5\x2f\xfd")
"""The first bytes of gzip and of Zstandard."""


class Body(NamedTuple):
    """The start of a body, and whether more of it is missing."""

    content: bytes
    is_cut: bool


def decompress(raw: bytearray, encoding: str, size: int) -> Body:
    """Return at most `size` bytes of a body. It is also cut if its compressed stream ends early or is damaged.

    A body with a wrong or unknown encoding, or with several, is returned unchanged, because the status decides.
    """
    readers = _READERS.get(encoding.lower(), ())
    for read in readers:
        with suppress(zlib.error, brotli.error, zstd.ZstdError, EOFError):
            content, is_cut = read(bytes(raw), size)
            return Body(content[:size], is_cut or len(content) > size)
    is_damaged = bool(readers) and raw.startswith(SIGNATURES)
    return Body(bytes(raw[:size]), is_damaged or len(raw) > size)


def _gzip(raw: bytes, size: int) -> Body:
    return _read_parts(raw, size, lambda: zlib.decompressobj(wbits=zlib.MAX_WBITS | 32))


def _bare_deflate(raw: bytes, size: int) -> Body:
    return _read_parts(raw, size, lambda: zlib.decompressobj(wbits=-zlib.MAX_WBITS))


def _zstandard(raw: bytes, size: int) -> Body:
    options: dict[int, int] = {zstd.DecompressionParameter.window_log_max: MAX_WINDOW_LOG}
    return _read_parts(raw, size, lambda: zstd.ZstdDecompressor(options=options))


def _brotli(raw: bytes, size: int) -> Body:
    unpacker = brotli.Decompressor()
    body: bytes = unpacker.process(raw, output_buffer_limit=size)
    if not body and not unpacker.is_finished():
        raise EOFError
    return Body(body, is_cut=not unpacker.is_finished())


def _read_parts(raw: bytes, size: int, create: Callable[[], Any]) -> Body:
    """Read compressed parts that follow each other. Ignore other bytes after the first part."""
    unpacker = create()
    body: bytes = unpacker.decompress(raw, size)
    if not body and not unpacker.eof:
        raise EOFError
    if not unpacker.eof:
        return Body(body, is_cut=True)
    rest = unpacker.unused_data
    with suppress(zlib.error, zstd.ZstdError):
        while rest and len(body) < size:
            unpacker = create()
            body += unpacker.decompress(rest, size - len(body))
            if not unpacker.eof:
                break
            rest = unpacker.unused_data
    # the rest is an unfinished part if it starts like the first one
    return Body(body, is_cut=bool(rest) and raw.startswith(rest[:2]))


_DEFLATE = (_gzip, _bare_deflate)  # some servers send deflate without its header
_READERS: dict[str, tuple[Callable[[bytes, int], Body], ...]] = {
    "gzip": _DEFLATE,
    "x-gzip": _DEFLATE,
    "deflate": _DEFLATE,
    "br": (_brotli,),
    "zstd": (_zstandard,),
}
