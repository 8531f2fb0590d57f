"""Turns the traffic that a team already has into cases for the search. See docs/testing/traffic.md.

``recorder``
    Passes one request at a time to the application, and saves the data before each.
``kinds``
    Groups the requests that do the same thing.
``references`` and ``pairs``
    Find the rows that a request names, and point a request of one test at the rows of another.
``archive``
    Keeps the result in a file, for later replays.
``cases``
    Replays each kind, and offers its faults and its conflicting pairs to the scheduler.

A request is replayed on the data from just before it, which has its session and its rows. So cookies, CSRF tokens and
ids need not be understood.
"""
