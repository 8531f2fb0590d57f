"""The decision log inside the database of a participant. Unlike the other logs, it depends on the participants."""
