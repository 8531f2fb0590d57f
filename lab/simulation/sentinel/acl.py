"""The ACL users of a simulated Redis server: passwords and command rules. Key and channel patterns have no effect."""

from hashlib import sha256

from quorate.servers.sentinel.protocol.resp import Value


class User:
    """One user, as the rules of ``ACL SETUSER`` or of a ``user`` line describe it. A new user may do nothing."""

    def __init__(self, rules: str = "") -> None:
        self.enabled = self.nopass = False
        self.hashes: dict[str, None] = {}
        self._allows_all = False
        self._exceptions: dict[bytes, bool] = {}
        """Whether each command or subcommand (``CONFIG|REWRITE``) that has its own rule is allowed."""
        self.apply(rules)

    def apply(self, rules: str) -> None:
        """Apply rules that are separated by spaces. The open connections of the user are not closed."""
        for rule in rules.split():
            if rule in ("on", "off"):
                self.enabled = rule == "on"
            elif rule in ("nopass", "resetpass"):
                self.nopass, self.hashes = rule == "nopass", {}
            elif rule[0] in ">#":
                self.nopass = False
                self.hashes[rule[1:] if rule[0] == "#" else sha256(rule[1:].encode()).hexdigest()] = None
            elif rule in ("+@all", "-@all"):
                self._allows_all, self._exceptions = rule == "+@all", {}
            elif rule[0] in "+-":
                name = rule[1:].upper().encode()
                self._exceptions = {key: kept for key, kept in self._exceptions.items() if key.split(b"|")[0] != name}
                self._exceptions[name] = rule[0] == "+"
            else:
                assert rule[0] in "~&", f"the simulated Redis does not know the ACL rule {rule}"

    def accepts(self, password: bytes) -> bool:
        return self.enabled and (self.nopass or sha256(password).hexdigest() in self.hashes)

    def may_run(self, request: list[bytes]) -> bool:
        """Return whether the user may send the request, whose command name is in upper case."""
        exceptions = self._exceptions
        if not exceptions:
            return self._allows_all
        allowed = exceptions.get(request[0], self._allows_all)
        return exceptions.get(b"|".join(request[:2]).upper(), allowed)

    def describe(self) -> Value:
        """Return the flags and passwords, as the reply to ``ACL GETUSER`` begins."""
        flags: list[Value] = [b"on" if self.enabled else b"off", *([b"nopass"] if self.nopass else [])]
        return [b"flags", flags, b"passwords", [digest.encode() for digest in self.hashes]]
