"""The map of the code in docs/architecture.md equals the import contracts."""

import re
import tomllib

import pytest
from manual.markdown import ROOT

CONTRACTS = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["importlinter"]["contracts"]
PAGE = (ROOT / "docs/architecture.md").read_text()


def contract_layers(folder):
    """Return the names in each layer of a folder, from the top."""
    for contract in CONTRACTS:
        if contract.get("containers") == [folder.replace("/", ".")]:
            return [set(re.findall(r"\w+", layer)) for layer in contract["layers"]]
    layers = [set(re.findall(rf"\b{folder}\.(\w+)", layer)) for layer in CONTRACTS[0]["layers"]]
    return [layer for layer in layers if layer]


def map_rows(folder):
    """Return the names in the first column of each row."""
    section = PAGE.partition(f"\n### `{folder}/`\n")[2].partition("\n#")[0]
    return [re.findall(r"`(\w+)`", cell) for cell in re.findall(r"^\| (\**`[^|]+) \|", section, re.MULTILINE)]


@pytest.mark.parametrize("folder", ["app", "workers", "web", "deploy/server"])
def test_the_map_lists_every_name_of_the_contract_in_its_order(folder):
    depths = {name: depth for depth, layer in enumerate(contract_layers(folder)) for name in layer}
    listed = [name for row in map_rows(folder) for name in row]
    assert sorted(listed) == sorted(depths)
    assert listed == sorted(listed, key=depths.get)


def test_the_contract_has_every_package_and_module_of_app():
    files = [*ROOT.glob("app/*.py"), *(path.parent for path in ROOT.glob("app/*/__init__.py"))]
    assert set().union(*contract_layers("app")) == {path.stem for path in files} - {"__init__"}
