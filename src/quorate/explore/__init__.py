"""The search for consistency bugs behind ``quorate explore``. The user's guide is docs/search/method.md.

The search first runs an application without faults, and records the requests that it sends to its databases and other
services. It then repeats the run many times, each time with one fault or one pause at one of these requests. It reports
a bug if the resulting data or responses differ from those of every fault-free run. Start reading at ``search.py``.

These terms describe the application under test:

- A **scenario** is the TOML file that says how to start the application and what its users do.
- An **app** is a long-running program of the application. A **web app** listens on ``$PORT`` and handles the actions'
  requests. Any other app is a **worker**. A **job** is a unit of work that a worker takes from a queue.
- A **server** is a database, broker or other service that the apps use.
- A **copy** is a running instance of an app. Races use a first and a second copy.
- An **action** is something that a user does. It is a shell command or a recorded HTTP request.
- An **entrance** is the set of URLs through which actions reach either the first copies or the second copies.
- An action is **synchronous** if it causes work only while its HTTP request is open. Any other work is **background
  work**. A **poll** is a request with which an idle app looks for work.

These terms describe how the search runs it:

- A **deployment** consists of the copies of all apps, and the proxies between them and the services.
- A **tap** watches the requests that pass through the proxy of one copy, and injects the fault.
- A **runner** owns one deployment and its servers, and performs one run at a time. ``--jobs`` sets how many work in
  parallel.
- A **store** saves, restores and reads the data of one service. A **snapshot** is the saved data of all stores.
- The **seed** is the data from which a run starts. A **case** is a set of actions together with their seed.
- A **task** is an action, or a restart of the apps with a later clock. A **schedule** is a sequence of tasks.
- A **run** restores the seed and executes a schedule. In a **serial run**, the actions run one after another without
  faults. A **recording** is the result of such a run.
- **Idle time** is time in which the application has nothing to compute. A **silence** is a period of idle time in which
  it sends nothing but polls. The search waits for a silence to decide that the work has finished.
- The **profile** says what the apps do by themselves, and a **habit** what an action does when it runs alone.

These terms describe the plan:

- A **point** is a type of request from an app to a service, such as ``web: postgres COMMIT orders``.
- A **step** is one occurrence of a point. A **workload** is the list of steps that one task causes.
- An **effect** is a step that makes a change visible to others, such as a commit or a published message.
- A **footprint** lists the tables, keys and topics that a step reads and writes. Two steps **conflict** if one writes
  data that the other reads or writes.
- An **experiment** is a schedule with one fault or one pause at one step. In a **race**, the step is paused while a
  **competitor** runs, which is another action or a worker.

These terms describe the results:

- An **entry** is a row, a key, a message or a response. Its **resource** is the name of its table, key or topic.
- **Noise** is data that differs even between fault-free runs, such as generated ids. A **mask** hides it.
- The **oracle** decides what a correct result is. It holds the recordings with which experiments are compared.
- The **baseline** is the file of ``--baseline``, which lists the findings and doubts that a team already knows.
- An **outcome** is the result of one experiment. Its **verdict** says, for example, "passed" or "wrong".
- The **history** of a run is the order of its reads and writes. It shows the **cause** of a wrong outcome, which is an
  **anomaly** such as a lost update, and the statement to blame. A **finding** is a group of outcomes with one cause.
- A **tolerance** excuses a difference. It is proven or a guess. A **doubt** is a difference that only a guess excuses.
- A **gap** is something that the search should have tested but could not, so the search is incomplete. A **limit** is
  something that the search leaves out on purpose.

The ``requests`` package defines the terms for recorded HTTP traffic.
"""
