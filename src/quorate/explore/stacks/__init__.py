"""Finds the line of the user's code that has sent a statement, without any change to the application.

While a proxy holds a statement, its sender is waiting inside a driver. The search then asks the process for the stacks
of all its threads. This works for CPython and for HotSpot. ``application/locator.py`` picks the sender among them.

In Node.js, no stack waits. So the modules in ``node`` remember the stack of each call of a driver until its response.

CPython is asked through a ``sitecustomize`` module, and the project's own one still runs. HotSpot is asked through its
attach socket, as ``jcmd`` does. The Python module starts a thread, so a process that forks may log a
``DeprecationWarning``. The project is the Git repository around the scenario, or else the scenario's folder.

A statement gets no line if it is a long poll that began before the run, and in these cases:

- In Python: the command replaces ``PYTHONPATH`` or has ``python -I``, the code runs on gevent, the driver is asyncmy,
  or the process closes all descriptors to become a daemon. Or the driver's coroutine is passed directly to
  ``asyncio.gather``, or to ``asyncio.wait_for`` before Python 3.12.
- On HotSpot: the code is reactive.
- In Node.js: the command replaces ``NODE_OPTIONS``, or the driver is bundled or is not pg, mysql2, ioredis, node-redis,
  ``fetch``, ``http`` or KafkaJS's producer. Or the call is made in a worker thread, in an SQL driver's pipeline mode,
  or while equal calls from several lines are waiting.

If one of Spring's annotations sends a statement, such as a commit, the line is that of the annotated method. For an
inherited view of Django, it is that of the view's class. A line in a library is not a location in SARIF, and does not
affect a baseline. In Node.js, a callback or a timer begins a new stack, so the search never concludes from such a stack
that only a library writes some data.

If a finding's read and write come from helpers, its ``Code`` line shows the function that calls both.
"""
