"""The ways in which a history fails."""


class Failure(Exception):
    """A fault of the product or of the manual."""


class CommandFailed(Failure):
    """A command of the manual has exited with a code other than 0."""
