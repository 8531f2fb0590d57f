"""The hand-written codec of Fetch, with which consumers read records.

It covers versions 4 to 18. Versions from 12 are flexible, and versions from 13 identify topics by id. Large records are
sent straight from a file. :func:`write_fetch_response` then returns the parts of the frame around them.
"""
