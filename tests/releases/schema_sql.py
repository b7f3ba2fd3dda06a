"""Renders `alembic/schema.sql`. The output of pg_dump would change with its version and with the month."""

import re
import textwrap

from app.db import schema

PATH = schema.FOLDER / "schema.sql"

HEADER = """\
-- The functions, tables and triggers of revision {revision}. `script/record schema` generates this file.
--
-- It is for reading: create a database with `alembic upgrade head`, which also adds the monthly partitions and the
-- first rows. app/models/ explains the columns, and deploy/permissions/postgresql.sql has the permissions.

SET check_function_bodies = off;"""

_FUNCTION = """
    SELECT pg_get_functiondef(oid), prosrc, has_function_privilege('public', oid, 'EXECUTE')
    FROM pg_proc WHERE oid = CAST(%s AS regprocedure)
"""

_COLUMNS = """
    SELECT attname, quote_ident(attname), CASE attidentity WHEN 'a' THEN 'ALWAYS' ELSE 'BY DEFAULT' END
    FROM pg_attribute WHERE attrelid = CAST(%s AS regclass) AND attnum > 0 AND NOT attisdropped
    ORDER BY attnum
"""

_STORAGE = """
    SELECT CAST(CAST(inhparent AS regclass) AS text), pg_get_expr(relpartbound, oid), array_to_string(reloptions, ', ')
    FROM pg_class LEFT JOIN pg_inherits ON inhrelid = oid WHERE oid = CAST(%s AS regclass)
"""


def render(execute):
    """Return the functions, and then each table with its indexes and triggers."""
    objects = dict(sorted(schema.describe(execute).items()))
    blocks = [HEADER.format(revision=schema.revision(execute))]
    blocks += [_function(execute, signature) for signature in schema.names(objects, "function")]
    blocks += [_table(execute, table, objects) for table in schema.names(objects, "table")]
    for name, definition in _of_kind(objects, "constraint").items():
        if definition.startswith("FOREIGN KEY"):  # last, because both tables must exist
            table, constraint = name.split(".")
            blocks.append(f"ALTER TABLE {table} ADD CONSTRAINT {constraint}\n    {definition};")
    return "\n\n".join(blocks) + "\n"


def _function(execute, signature):
    [(definition, body, is_public)] = execute(_FUNCTION, [signature])
    definition = definition.replace(body, f"\n{textwrap.dedent(body).strip()}\n")
    definition = definition.replace("OR REPLACE FUNCTION public.", "FUNCTION ", 1).strip() + ";"
    if is_public:
        return definition
    return f"{definition}\nREVOKE ALL ON FUNCTION {signature} FROM PUBLIC;"


def _table(execute, table, objects):
    own = {name: text for name, text in objects.items() if schema.table_of(name, text) == table}
    [(parent, bounds, options)] = execute(_STORAGE, [table])
    options = f" WITH ({options})" if options else ""
    if parent:
        statements = [f"CREATE TABLE {table} PARTITION OF {parent} {bounds}{options}"]
    else:
        elements = ",\n    ".join(_elements(execute, table, own))
        statements = [f"CREATE TABLE {table} (\n    {elements}\n) {own[f'table {table}']}".strip() + options]
    for name, definition in _of_kind(own, "index").items():
        if f"constraint {table}.{name}" not in own:
            statements.append(definition.replace(" USING btree", "").replace(" WHERE ", "\n    WHERE "))
    for name, definition in _of_kind(own, "trigger").items():
        is_inherited = f"trigger {parent}.{name.partition('.')[2]}" in objects and " FOR EACH ROW " in definition
        if not is_inherited:
            statements.append(definition.replace(" FOR EACH ", "\n    FOR EACH "))
    return re.sub(r"'::text(?!\[)", "'", ";\n".join(statements)) + ";"  # PostgreSQL prints a cast for each literal


def _elements(execute, table, objects):
    for name, quoted, generated in execute(_COLUMNS, [table]):
        definition = objects[f"column {table}.{name}"].replace("IDENTITY", f"GENERATED {generated} AS IDENTITY")
        yield f"{quoted} {definition}"
    for name, definition in _of_kind(objects, "constraint").items():
        if not definition.startswith(("FOREIGN KEY", "TRIGGER")):
            yield f"CONSTRAINT {name.partition('.')[2]} {definition}"


def _of_kind(objects, kind):
    return {name: objects[f"{kind} {name}"] for name in schema.names(objects, kind)}
