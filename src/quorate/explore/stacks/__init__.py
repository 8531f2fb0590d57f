"""Finds the line of the user's code that has sent a statement, without any change to the application.

While a proxy holds a statement, its sender is waiting inside a driver. The search then asks the process for the stacks
of all its threads. This works for CPython and for HotSpot. ``application/locator.py`` picks the sender among them.

In Node.js, no stack waits. So the modules in ``node`` remember the stack of each call of a driver until its response.
"""
