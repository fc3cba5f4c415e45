"""The checks of `.ci/http`, and the parts of `.ci/http-bench`."""
