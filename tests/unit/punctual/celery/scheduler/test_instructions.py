"""The file in which a process with `punctual_fallback` keeps the pauses."""

import pytest

from punctual.celery.scheduler.instructions import Instructions

GIVEN = {"digest": "ab", "withheld": ["Büro"], "anchors": {"mail": "2020-01-01T00:00:00Z"}}


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_the_next_process_reads_the_same_instructions(tmp_path, encoding):
    path = tmp_path / "file"
    first = Instructions(path)
    first.update(GIVEN)
    path.write_text(path.read_text() + "\r\n", encoding=encoding)

    assert vars(Instructions(path)) == vars(first)


@pytest.mark.parametrize("content", [b"", b"\xff", b"[]", b'{"storage": 1}', b'{"storage": "ab", "anchors": []}'])
def test_a_damaged_file_is_ignored_with_a_warning(tmp_path, caplog, content):
    (tmp_path / "file").write_bytes(content)

    assert Instructions(tmp_path / "file").digest is None
    assert "ignoring" in caplog.text


def test_pauses_apply_although_their_file_cannot_be_written(tmp_path, caplog):
    instructions = Instructions(tmp_path / "missing" / "file")
    instructions.update(GIVEN)

    assert instructions.withheld == {"Büro"}
    assert "--schedule" in caplog.text
