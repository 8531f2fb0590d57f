"""The TLA+ specification of Zab, and the tools that check it with TLC. None of this is part of the wheel."""
