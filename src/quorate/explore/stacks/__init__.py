"""Finds the line of the user's code that has sent a statement, without any change to the application.

While a proxy holds a statement, its sender is waiting inside a driver. The search then asks the process for the stacks
of all its threads. This works for CPython and for HotSpot. ``application/locator.py`` picks the sender among them.

In Node.js, no stack waits. So the modules in ``node`` remember the stack of each call of a driver until its response.

CPython is asked through a ``sitecustomize`` module, and the project's own one still runs. HotSpot is asked through its
attach socket, as ``jcmd`` does. Besides the cases in docs/search/findings.md, a statement gets no line if it is a long
poll that began before the run. In Python, it gets none if the driver is asyncmy, if the process closes all descriptors
to become a daemon, or if the driver's coroutine is passed directly to ``asyncio.gather``, or to ``asyncio.wait_for``
before Python 3.12. In Node.js, it gets none in a worker thread, in an SQL driver's pipeline mode, or while equal calls
from several lines are waiting.

If one of Spring's annotations sends a statement, such as a commit, the line is that of the annotated method. For an
inherited view of Django, it is that of the view's class. A line in a library is not a location in SARIF, and does not
affect a baseline. In Node.js, a callback or a timer begins a new stack, so the search never concludes from such a stack
that only a library writes some data.

If a finding's read and write come from helpers, its ``Code`` line shows the function that calls both.
"""
