"""One module for each service. Besides its ``faults.adapter.Adapter``, each has the following constants.

OPERATIONS
    A mapping whose values are the operations that rules may name.
ERRORS, SELECTORS
    The errors and the selectors that rules may name.
RETRIABLE, PERMANENT
    By operation, an error after which a client should try again, and one after which it should not.
EXPIRABLE
    The operations at which the action ``expire`` has an effect.

If some operations lack some selectors, the function ``selectors_of(operation)`` returns those that one has.
"""
