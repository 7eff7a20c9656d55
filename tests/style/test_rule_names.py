"""The package cites a rule of `core/RULES.md` by its name, with the label after it: "slow host (W9)".

A label alone is a good link but no explanation. A name may stand in the singular or in the plural.
"""

import re
from pathlib import Path

import pytest

TOP = Path(__file__).resolve().parents[2]
RULES = (TOP / "crdtcache/core/RULES.md").read_text()
NAMES = {
    **dict(re.findall(r"^- \*\*([A-Z]\d+) (.+?)\.\*\*", RULES, re.MULTILINE)),
    **dict(re.findall(r"^\| (I\d+) \| (.+?) \|", RULES, re.MULTILINE)),
}
LABEL = re.compile(r"\b[A-Z]\d{1,2}\b")
# A sentence may go on in the next line of a docstring or a comment.
BETWEEN_WORDS = r"(?:[\s#:*-]|//)+"


def bare_labels(source):
    """The offset and the label of each citation in `source` that lacks the name of its rule."""
    found = []
    for match in LABEL.finditer(source):
        if match[0] not in NAMES:
            continue
        words = [re.escape(word.removesuffix("s")) + "s?" for word in re.split("[ -]", NAMES[match[0]])]
        cited = rf'\b{BETWEEN_WORDS.join(words)}"?{BETWEEN_WORDS}\($'
        if not re.search(cited, source[max(0, match.start() - 100) : match.start()], re.IGNORECASE):
            found.append((match.start(), match[0]))
    return found


def test_the_package_cites_each_rule_by_its_name():
    faults = []
    for path in sorted(TOP.glob("crdtcache/**/*")):
        if path.suffix in (".py", ".pyi", ".c", ".h"):
            source = path.read_text()
            for offset, label in bare_labels(source):
                line = source.count("\n", 0, offset) + 1
                faults.append(f'{path.relative_to(TOP)}:{line}: write "{NAMES[label].lower()} ({label})"')
    assert not faults, "\n".join(faults)


@pytest.mark.parametrize(
    ("source", "labels"),
    [
        ('"""W9: how long the members take."""', ["W9"]),
        ("# It leaves the set (W9).", ["W9"]),
        ("# A slow host (W9, W10) leaves.", ["W10"]),
        ("# It is in the background (F1).", ["F1"]),
        ("# Slow hosts (W9) leave the in-sync set (W8).", []),
        ("    # It is a slow\n    # host (W9).", []),
        ('# By the rule "gone" (O3), it is refused.', []),
        ("# The pump is an S9.", []),
    ],
)
def test_a_label_without_its_name_is_found(source, labels):
    assert [label for _, label in bare_labels(source)] == labels
