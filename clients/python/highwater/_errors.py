"""Pickles of release 0.2.0 name this module as the home of the errors."""

from . import Closed, Fenced, HighwaterError, Refused, Unavailable, UnknownOutcome

__all__ = ["Closed", "Fenced", "HighwaterError", "Refused", "Unavailable", "UnknownOutcome"]
