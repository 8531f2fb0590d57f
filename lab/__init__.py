"""The laboratory: the tools that verify Quorate. It is not installed, and the product never imports it.

::

    commands    ``python -m lab simulate`` and ``python -m lab check``
    spec        TLA+ specifications, and the validation of simulated runs against them
    simulation  the production code on virtual machines, with fault injection
    checkers    histories of operations and their consistency models; the conformance kit for participants
    upstream    scripts that show the behaviour of other software that Quorate works around
"""

from quorate import builds as builds  # This selects the compiled code, so it precedes the imports of the servers.
