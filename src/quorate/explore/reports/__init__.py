"""The result of a search as text, as JUnit XML and as HTML."""
