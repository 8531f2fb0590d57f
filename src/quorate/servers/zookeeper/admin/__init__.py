"""Four-letter words, the admin server and metrics."""
