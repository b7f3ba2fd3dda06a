"""Draws one figure of several systems as bars in SVG."""

from collections.abc import Sequence
from html import escape

from bench.figures import PUNCTUAL, Row

WIDTH, LEFT, LONGEST_BAR = 660, 140, 440
TOP, ROW_HEIGHT = 52, 34

# The chart has its own background, because a page's theme may differ from the browser's.
STYLE = """
svg { font: 14px system-ui, sans-serif; fill: #1f2328 }
.page { fill: #fff } .peer { fill: #8c959f } .own { fill: #2f81f7 } line { stroke: #1f2328 }
@media (prefers-color-scheme: dark) { svg { fill: #e6edf3 } .page { fill: #0d1117 } line { stroke: #e6edf3 } }
"""


def draw(rows: Sequence[Row]) -> str:
    """Return a bar for the median of each row, and a line for its range."""
    scale = LONGEST_BAR / max(max(row.values) for row in rows)
    title, height = escape(rows[0].name), TOP + ROW_HEIGHT * len(rows) + 32
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" viewBox="0 0 {WIDTH} {height}" role="img">',
        f"<title>{title}</title><style>{STYLE}</style>",
        '<rect class="page" width="100%" height="100%" rx="6"/>',
        f'<text x="16" y="30" font-weight="600">{title}</text>',
    ]
    for number, row in enumerate(sorted(rows, key=lambda row: row.median)):
        name, style = ("Punctual", "own") if row.system == PUNCTUAL else (escape(row.system), "peer")
        least, most = min(row.values) * scale, max(row.values) * scale
        parts += [
            f'<g transform="translate({LEFT} {TOP + number * ROW_HEIGHT})">',
            f'<text x="-10" y="17" text-anchor="end">{name}</text>',
            f'<rect class="{style}" width="{row.median * scale:.0f}" height="24"/>',
            f'<line x1="{least:.0f}" x2="{most:.0f}" y1="12" y2="12"/>',
            f'<text x="{most + 8:.0f}" y="17">{row.median:.1f} {row.unit}</text></g>',
        ]
    legend = "Shorter is better."
    if any(len(row.values) > 1 for row in rows):
        legend += " Bars show the median, lines the range of all rounds."
    return "\n".join([*parts, f'<text x="16" y="{height - 14}" font-size="12">{legend}</text>', "</svg>\n"])
