----------------------------- MODULE ServerList -----------------------------
(***************************************************************************)
(* How Consul servers change the member list of their Zab ensemble         *)
(* (docs/decisions/0038). The store's log is a sequence of lists. Each     *)
(* server stores one of them, with any delay, and runs Zab with it.        *)
(*                                                                         *)
(* Zab is reduced to elections and one write. An election is one step      *)
(* here; Zab.tla has its phases. The store is assumed to be correct, and   *)
(* to choose a change only directly after the list that it was made for.   *)
(* Crashes and partitions only disable steps, so they need no action: a    *)
(* server may believe that it serves long after its leader has gone.       *)
(***************************************************************************)
EXTENDS Integers, Sequences, FiniteSets

CONSTANTS Server, Founders, MaxChanges, MaxEpoch

VARIABLES
    lists,     \* Seq(SUBSET Server) the chosen lists
    stored,    \* [Server -> index of lists] State.log_index
    reported,  \* [Server -> index or 0] the highest log_index in any Status with zab_serving, however old
    serving,   \* [Server -> BOOLEAN] the Zab member has served since it was started
    epoch,     \* [Server -> 0..MaxEpoch]
    holders,   \* the servers whose history contains the write
    write      \* its epoch (0 until it is proposed), its leader's list, and the servers that have acknowledged it

vars == <<lists, stored, reported, serving, epoch, holders, write>>

List(s) == lists[stored[s]]
IsMajority(servers, list) == 2 * Cardinality(servers \cap list) > Cardinality(list)

(* Members connect only if their lists are equal, whatever the indexes (ServerPart._zab_config). *)
Connected(s, t) == List(s) = List(t) /\ {s, t} \subseteq List(s)
Quorums == {q \in SUBSET Server : \E s \in q : IsMajority(q, List(s)) /\ \A t \in q : Connected(s, t)}

Latest(q) == CHOOSE e \in {epoch[s] : s \in q} : \A s \in q : epoch[s] <= e
Inherits(q) == \E s \in q \cap holders : epoch[s] = Latest(q)

Init ==
    /\ lists = <<Founders>>
    /\ stored = [s \in Server |-> 1]
    /\ reported = [s \in Server |-> IF s \in Founders THEN 1 ELSE 0]
    /\ serving = [s \in Server |-> s \in Founders]
    /\ epoch = [s \in Server |-> IF s \in Founders THEN 1 ELSE 0]
    /\ holders = {}
    /\ write = [epoch |-> 0, list |-> {}, acks |-> {}]

(* Autopilot._may_change and _is_adopted. Any server may lead the store, and any    *)
(* server may be added again. The code adds one again only if it missed its first admission. *)
Adopted(leader) == IsMajority({s \in Server : reported[s] >= Len(lists)}, List(leader))

Change(leader, s) ==
    LET old == lists[Len(lists)]
        new == IF s \in old THEN old \ {s} ELSE old \cup {s}
    IN  /\ Len(lists) <= MaxChanges /\ new # {}
        /\ List(leader) = old /\ Adopted(leader)
        /\ lists' = Append(lists, new)
        /\ UNCHANGED <<stored, reported, serving, epoch, holders, write>>

(* ServerMembership.chosen and _follow, which may skip lists. ServerPart._start_parts restarts the Zab *)
(* member only if the list differs.                                                                    *)
Store(s, i) ==
    /\ stored' = [stored EXCEPT ![s] = i]
    /\ serving' = [serving EXCEPT ![s] = @ /\ lists[i] = List(s)]
    /\ reported' = [reported EXCEPT ![s] = IF serving'[s] THEN i ELSE @]
    /\ UNCHANGED <<lists, epoch, holders, write>>

Serve(q, e, hasWrite) ==
    /\ epoch' = [s \in Server |-> IF s \in q THEN e ELSE epoch[s]]
    /\ serving' = [s \in Server |-> s \in q \/ serving[s]]
    /\ reported' = [s \in Server |-> IF s \in q THEN stored[s] ELSE reported[s]]
    /\ holders' = IF hasWrite THEN holders \cup q ELSE holders \ q
    /\ UNCHANGED <<lists, stored, write>>

Elect(q) == Latest(q) < MaxEpoch /\ Serve(q, Latest(q) + 1, Inherits(q))

Follow(s, leader) ==
    /\ serving[leader] /\ Connected(s, leader) /\ epoch[s] < epoch[leader]
    /\ Serve({s}, epoch[leader], leader \in holders)

(* The first server to log the write is its leader. *)
Log(s) ==
    /\ serving[s]
    /\ write.epoch = 0 \/ (write.epoch = epoch[s] /\ write.list = List(s))
    /\ write' = [epoch |-> epoch[s], list |-> List(s), acks |-> write.acks \cup {s}]
    /\ holders' = holders \cup {s}
    /\ UNCHANGED <<lists, stored, reported, serving, epoch>>

Next ==
    \/ \E s, t \in Server : Change(s, t) \/ Follow(s, t)
    \/ \E s \in Server : Log(s) \/ \E i \in stored[s] + 1 .. Len(lists) : Store(s, i)
    \/ \E q \in Quorums : Elect(q)

Spec == Init /\ [][Next]_vars

(* A committed write is in every later epoch, and in that of every election that is possible now. *)
Durability ==
    IsMajority(write.acks, write.list) =>
        /\ \A s \in Server : epoch[s] > write.epoch => s \in holders
        /\ \A q \in Quorums : Inherits(q)

(* No election can repeat an epoch. *)
EpochOrder == \A q \in Quorums : Latest(q) = Latest(Server)

QuorumsOverlap == \A p, q \in Quorums : p \cap q # {}
=============================================================================
