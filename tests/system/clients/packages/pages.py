"""Reads the commands and recipes of the manual."""

import re


def section(page, heading):
    """Returns the text below the heading that starts with these words."""
    return re.split(r"\n##+ ", page.split(f"## {heading}", 1)[1])[0]


def block(page, heading, language="sql"):
    """Returns the code of a section."""
    blocks = re.findall(rf"```{language}\n(.*?)```", section(page, heading), re.S)
    assert blocks, f"{heading} has no {language} block"
    return "".join(blocks)


def span(page, start):
    """Returns the first inline code that starts with these words."""
    return re.search(f"(`+)({re.escape(start)}.*?)\\1", page)[2]


def commands(console):
    """Returns each command of a console block, and its output."""
    found = re.findall(r"\$ (.*(?:\n> .*)*)\n([^$]*)", console)
    return [(command.replace("\n> ", "\n"), output) for command, output in found]


def output_pattern(documented):
    """Returns a regular expression for an output in which … stands for any text."""
    pattern = ".*".join(map(re.escape, re.split("…\n?", documented.strip())))
    return f"(?s)^{pattern}$"
