"""The result of a search as text, as JUnit XML, as JSON and as HTML."""
