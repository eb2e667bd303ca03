"""Loaded by Schemathesis, in the environment of the tools."""

import schemathesis
from schemathesis.openapi.checks import UseAfterFree


@schemathesis.hook
def filter_failure(context, failure, case, response):
    """A deleted key can still be read at an earlier revision, and a long poll for its absence ends with 304."""
    is_past = not {"rev", "at"}.isdisjoint(case.query or ())
    is_still_absent = response.status_code == 304 and response.headers["etag"] == ['"0"']
    return not (isinstance(failure, UseAfterFree) and (is_past or is_still_absent))
