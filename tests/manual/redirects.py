"""The redirects of the site, which are those of the web UI's manual."""

import ast

from manual.markdown import ROOT

SOURCE = ROOT / "web/ui/manual.py"
CONFIG = ROOT / "zensical.toml"
HEADER = "[project.plugins.redirects.redirect_maps]\n"


def config():
    """Return the site's configuration, with its last table written from `MOVED_PAGES`."""
    handwritten, _ = CONFIG.read_text("utf-8").split(HEADER)
    rows = [f'"{old}" = "{new}"\n' for old, new in _moved_pages().items()]
    return handwritten + HEADER + "".join(rows)


def _moved_pages():
    """Read the table from the source, because importing `web` needs the settings of a server."""
    for node in ast.parse(SOURCE.read_text("utf-8")).body:
        if isinstance(node, ast.Assign) and ast.unparse(node.targets[0]) == "MOVED_PAGES":
            return ast.literal_eval(node.value)
    raise LookupError(f"{SOURCE} has no MOVED_PAGES")
