"""PyInstaller finds the hook in this folder by the entry point `pyinstaller40`. Applications need no option."""


def hook_dirs() -> list[str]:
    """The folders with hooks."""
    return list(__path__)
