"""Expands a scenario's `vary` table into one scenario per combination of values."""

import itertools
from collections.abc import Iterator
from typing import Any


def expand(fields: dict[str, Any]) -> Iterator[dict[str, Any]]:
    """Yields the fields of each variant. All variants but the first are long."""
    choices = fields.pop("vary", {})
    for number, combination in enumerate(itertools.product(*choices.values())):
        values = dict(zip(choices, combination))
        references = {f"${key}": value for key, value in values.items()}
        in_steps = {str(value) for step in fields["steps"] for value in step.values()}
        settings = {key: value for key, value in values.items() if f"${key}" not in in_steps}
        steps = [{key: references.get(str(value), value) for key, value in step.items()} for step in fields["steps"]]
        is_long = number > 0 or fields.get("long", False)
        yield {**fields, **settings, "steps": steps, "long": is_long, "variant": label(values), "variant_number": number}


def label(values: dict[str, Any]) -> str:
    words = [key if value is True else f"{key}={value}" for key, value in values.items() if value is not False]
    return f"[{','.join(words)}]" if words else ""
