"""The results of ``quorate txn doctor``."""

from dataclasses import dataclass, field

OK, WARNING, ERROR = "ok", "warning", "error"
CRASH, FAILOVER = "crash", "failover"


@dataclass(frozen=True, slots=True)
class Finding:
    """The result of one check.

    Attributes:
        check: The topic: "setup", "durability", "replication", "timeouts", "pooler", "privileges" or "binary log".
        level: "ok"; "warning" if a guarantee is weaker or an outage more likely; or "error" if transactions fail or
            are unsafe.
        message: The state that was found, and the change that it needs.
    """

    check: str
    level: str
    message: str


@dataclass(frozen=True, slots=True)
class Guarantee:
    """The effect of a fault on committed transactions.

    Attributes:
        fault: "crash" or "failover".
        holds: True if no committed transaction is lost, False if some may be, or None if that cannot be determined from
            here.
        message: The conditions or the consequences.
    """

    fault: str
    holds: bool | None
    message: str


@dataclass(slots=True)
class Checkup:
    """The results for one participant, or for the decision log.

    Attributes:
        name: The participant's name, or "decision log".
        findings: The results of its checks.
        guarantees: Its guarantees. A server that cannot take part has none.
    """

    name: str
    findings: list[Finding] = field(default_factory=list)
    guarantees: list[Guarantee] = field(default_factory=list)

    def add(self, check: str, level: str, message: str) -> None:
        self.findings.append(Finding(check, level, message))

    def promise(self, fault: str, holds: bool | None, message: str) -> None:
        self.guarantees.append(Guarantee(fault, holds, message))


@dataclass(frozen=True, slots=True)
class Diagnosis:
    """The result of ``Coordinator.doctor``.

    Attributes:
        checkups: One checkup for each participant, followed by one for the decision log.
    """

    checkups: list[Checkup]

    @property
    def level(self) -> str:
        """The worst level of all findings: "ok", "warning" or "error"."""
        levels = {finding.level for checkup in self.checkups for finding in checkup.findings}
        return next((level for level in (ERROR, WARNING) if level in levels), OK)

    def __str__(self) -> str:
        lines = []
        for checkup in self.checkups:
            lines.append(checkup.name)
            lines += [f"  {one.level:<8} {one.check + ':':<13}{one.message}" for one in checkup.findings]
            lines += [f"  {_HOLDS[one.holds]:<8} {one.fault + ':':<13}{one.message}" for one in checkup.guarantees]
        return "\n".join(lines)


_HOLDS = {True: "safe", False: "unsafe", None: "unknown"}
