"""The generated files are up to date, and nothing in them lacks a description."""

import click
import pytest
from manual import commands, fields, generated, markdown, metrics, problems, settings

from app import schemas
from app.schemas import meanings
from punctual.cli.commands.tasks import tasks


@pytest.mark.parametrize("path", generated.FILES, ids=lambda path: path.name)
def test_generated_file_is_up_to_date(path):
    assert path.read_text("utf-8") == generated.FILES[path](), "run `script/docs generate` and commit the result"


def test_a_field_without_description_is_found(monkeypatch):
    monkeypatch.delitem(schemas.TaskSchema._declared_fields["timeout"].metadata, "description")
    with pytest.raises(markdown.Undescribed, match="field timeout"):
        fields.tasks_page()


def test_a_reason_without_description_is_found(monkeypatch):
    monkeypatch.delitem(meanings.REASON, "lost")
    with pytest.raises(markdown.Undescribed, match="value lost of reason"):
        fields.runs_page()


def test_an_option_without_description_is_found(monkeypatch):
    monkeypatch.setattr(tasks.show, "params", [click.Option(["--colour"])])
    with pytest.raises(markdown.Undescribed, match="--colour of punctual tasks show"):
        commands.page()


def test_a_setting_without_description_is_found(monkeypatch, tmp_path):
    source = (markdown.ROOT / settings.SOURCE).read_text("utf-8")
    (tmp_path / "fields.py").write_text(source.replace('"""The port of the web UI and the API."""', ""), "utf-8")
    monkeypatch.setattr(settings, "SOURCE", tmp_path / "fields.py")
    with pytest.raises(markdown.Undescribed, match="setting PORT"):
        settings.page()


def test_a_metric_without_description_is_found():
    with pytest.raises(markdown.Undescribed, match="metric punctual_new"):
        list(metrics.declared('gauge("punctual_new", "", 1)'))


def test_the_manual_shows_the_remedy_of_the_product_with_its_placeholders():
    assert "run `punctual machines remove NAME` on the server. | problem |" in problems.page()


def test_the_reference_gives_a_subcommand_its_own_options_and_each_note_once():
    page = commands.page()
    assert "BACKUP" not in page.partition("`punctual tasks restore`")[2].partition("\n#")[0]
    assert [line for line in page.splitlines() if line.count("Can be repeated.") > 1] == []
