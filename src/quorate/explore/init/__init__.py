"""``quorate explore --init``: writes a scenario for a project, and tries it.

- ``project`` reads the project's files, and ``draft`` is the scenario that is being written.
- ``libraries`` parses the files that list a project's libraries, and ``spring_settings`` those of Spring Boot.
- ``python``, ``spring``, ``node`` and ``go`` each recognize one ecosystem. ``recognize`` adds what they have in common.
- ``downloads`` installs missing servers.
- ``trial`` runs each step of a scenario once.

Recognizing a project reads its files, but runs nothing.
"""
