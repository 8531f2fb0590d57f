"""The TLA+ specifications, and the tools that check them with TLC."""
