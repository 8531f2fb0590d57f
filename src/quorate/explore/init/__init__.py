"""``quorate explore --init``: writes a scenario for a project, and tries it.

- ``project`` reads the project's files, and ``draft`` is the scenario that is being written.
- ``libraries`` parses the files that list a project's libraries, and ``spring_settings`` those of Spring Boot.
- ``python``, ``spring``, ``node`` and ``go`` each recognize one ecosystem. ``recognize`` adds what they have in common.
- ``downloads`` installs missing servers.
- ``trial`` runs each step of a scenario once.

Recognizing a project reads its files, but runs nothing.

It finds these things:

- For Django, FastAPI and Flask: the virtual environment or the lock file, the application, Django's or Alembic's
  migrations, Celery and other workers, and the tests that use a test client.
- For Spring Boot: the Maven or Gradle module with the application, its database and its context path.
- For Node.js: the scripts for the build, the start, the migrations and a worker.
- For Go: the ``main`` package.
- For all: the servers in the libraries and compose files, SQL files with the tables, migrations and initial data, an
  OpenAPI document, a HAR file and a Postman collection.
"""
