"""An emptied file or a forgotten owner does not destroy the tasks that `apply` manages."""

import pytest
from support.slips import stored


@pytest.fixture
def folder(punctual, tmp_path):
    folder = tmp_path / "schedules"
    folder.mkdir()
    for name in ("backup", "report"):
        (folder / f"{name}.yaml").write_text(f"{{name: {name}, target: debug.echo, schedule: {{type: now}}}}")
    punctual("apply", str(folder), "--owner", "shop")
    return folder


@pytest.mark.parametrize("text", ["", " \n"])
def test_prune_does_not_delete_the_tasks_of_an_emptied_file(punctual, folder, text):
    (folder / "report.yaml").write_text(text)
    before = stored()
    for options in ([], ["--dry-run"]):
        result = punctual("apply", str(folder), "--owner", "shop", "--prune", *options, code=1)
        assert "report.yaml is empty" in result.stderr
    assert stored() == before


def test_an_empty_file_is_accepted_if_nothing_is_deleted(ask, folder):
    (folder / "later.yaml").touch()
    assert ask("apply", str(folder), "--owner", "shop", "--prune")["unchanged"] == ["backup", "report"]


@pytest.mark.parametrize("text", ["[]", "# no reports any more"])
def test_prune_deletes_the_tasks_of_a_file_that_was_emptied_on_purpose(ask, folder, text):
    (folder / "report.yaml").write_text(text)
    assert ask("apply", str(folder), "--owner", "shop", "--prune")["deleted"] == ["report"]


def test_an_import_changes_an_owned_task_only_if_it_names_an_owner(client, folder):
    task = {"name": "report", "target": "debug.echo", "args": [1], "schedule": {"type": "now"}}
    before = stored()
    response = client.post("/api/v1/tasks/import", json={"items": [task]})
    assert response.status_code == 409
    assert "owner:shop" in response.json["errors"]["items"]["0"]["name"][0]
    assert stored() == before

    exported = task | {"labels": {"owner": "shop"}}
    assert client.post("/api/v1/tasks/import", json={"items": [exported]}).json["updated"][0]["name"] == "report"
