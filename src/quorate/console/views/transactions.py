"""The view of transactions in doubt: those of a configuration file, or otherwise the branches in the store."""

import asyncio
import time
from functools import partial

from quorate.cluster.inspection.transactions import store_branches, survey_of
from quorate.console.query import Query
from quorate.console.sources import Sources, require
from quorate.console.views import Context


async def transactions(sources: Sources, query: Query) -> Context:
    if sources.transactions is None:
        return {
            "survey": None,
            "page": query.page(await store_branches(require(sources.kv).client)),
            "now": time.time(),
        }
    survey = await sources.recent.get("survey", partial(asyncio.to_thread, survey_of, sources.transactions), wait=True)
    if survey is None:
        raise TimeoutError
    return {"survey": survey, "page": query.page([status for status in survey.transactions if status.unfinished])}
