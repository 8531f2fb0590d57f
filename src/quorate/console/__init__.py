"""The web console. ``quorate ui`` serves all of it, and a Consul server serves the views of its own data at ``/ui``.

``router``
    maps URLs to views, and turns their errors into pages;
``views``
    load the data of each page from ``sources``, through ``quorate.cluster.inspection``;
``forms``
    change data, if the console may write;
``rendering``, ``values``, ``templates/`` and ``static/``
    produce the HTML, in which all stored data is escaped text;
``language``, ``zh.toml``
    choose the language of a request, and translate the texts;
``members``, ``progress``
    probe the members, and compute their epochs and lag;
``history``
    keeps the samples of the plots, and the last results of slow queries;
``writer``, ``writer_targets``
    implement the *writer*, a test client on the Faults page that counts its acknowledged and lost writes;
``experiments``, ``explanation``
    suggest faults to inject, and explain what they did to the writer;
``local_catalog``
    is a Consul server's source of services;
``server``
    is the process of ``quorate ui``.

Except for the writer, the console contacts the services only to answer a browser's request. An open page refreshes
itself every two seconds. A plot keeps the last five minutes of data, and only while its view is open. The errors and
health reports of servers are not translated. With ACLs, a Consul server's console prompts for a token that may read all
services and nodes.
"""
