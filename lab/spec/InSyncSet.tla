------------------------------ MODULE InSyncSet ------------------------------
(***************************************************************************)
(* Sentinel's strict mode: PacificA on unmodified Redis.                   *)
(* The implementation is src/quorate/servers/sentinel/monitor/strict/leader.py.    *)
(*                                                                         *)
(* The sentinels agree on one value, which changes by compare-and-set.     *)
(* Each epoch has one leader. A deposed leader does not notice: it keeps   *)
(* its view and can give any of its orders at any later time. That covers  *)
(* delayed orders. A partition or a crash is a step that is not taken, and *)
(* a leader may suspect any server at any time. A broken link is one that  *)
(* makes no progress.                                                      *)
(*                                                                         *)
(* The model omits the first configuration and SENTINEL RECOVER, which     *)
(* make no promise about earlier writes. It also omits replicas that are   *)
(* loading: a full resync is one step.                                     *)
(***************************************************************************)
EXTENDS Naturals, Sequences, TLC

CONSTANTS Server, First, InitialReplicas,
          Tasks,  \* a subset of {"join", "leave", "failover", "handover", "ceiling", "restore"}
          MaxEpoch, MaxWrites, MaxRestarts, MaxTasks

VARIABLES agreed,   \* the value that the sentinels agree on
          leader,   \* the memory of each epoch's leader
          redis,    \* the state of each server
          acked,    \* the writes for which WAIT 1 can have returned 1
          used      \* counters for the bounds and for fresh identifiers

vars == <<agreed, leader, redis, acked, used>>

Nobody == "nobody"      \* the upstream of a detached replica
IsMaster == "master"    \* the upstream of a master
NoPassword == <<0, 0>>
NoMember == [server |-> Nobody, run |-> 0, foreign |-> 0]
Empty == [m \in {} |-> 0]

(* A member is one run of a server. "foreign" is the replication id with   *)
(* which it joined, or 0 if that was the master's.                         *)
Member(s, foreign) == [server |-> s, run |-> redis[s].run, foreign |-> foreign]
Alive(m) == redis[m.server].run = m.run
Members(value) == value.replicas \cup {value.master}
Position(s) == [id |-> redis[s].id, offset |-> Len(redis[s].log)]
Range(log) == {log[i] : i \in DOMAIN log}
IsPrefix(a, b) == Len(a) <= Len(b) /\ a = SubSeq(b, 1, Len(a))

(* Only Restore reads the replication id of a floor or a ceiling. Without it, the id would just add states. *)
Start == [id |-> 0, offset |-> 0]
Recorded(position) == IF "restore" \in Tasks THEN position ELSE [position EXCEPT !.id = 0]
Higher(a, b) == IF a.offset > b.offset THEN a ELSE b

(* The position of a member counts only once it has the master's history.  *)
Reached(m, position, offset) == position.id # m.foreign /\ position.offset >= offset

Memory(view, password) ==
    [view |-> view, password |-> password,
     task |-> "none",
     leaving |-> NoMember,  \* the replica that does not get the password
     cut |-> {},            \* the master's position when it closed that replica's link
     joining |-> NoMember,  \* a detached server, with its replication id
     fenced |-> Empty]      \* the final positions of detached members

Init ==
    /\ redis = [s \in Server |->
         [run |-> 0, log |-> <<>>, id |-> IF s = First \/ s \in InitialReplicas THEN 1 ELSE 2,
          upstream |-> IF s = First THEN IsMaster ELSE IF s \in InitialReplicas THEN First ELSE Nobody,
          linked |-> s \in InitialReplicas,
          snapshot |-> Start,  \* replid2: the position from which it has restarted as a master
          accepts |-> IF s = First THEN <<1, 0>> ELSE NoPassword,            \* of the replication user
          sends |-> IF s \in InitialReplicas THEN <<1, 0>> ELSE NoPassword,  \* masterauth
          epoch |-> 1,
          reading |-> {},    \* leaders whose connection has read the epoch
          claimed |-> {1}]]  \* leaders whose connection has set it
    /\ agreed = [epoch |-> 1, master |-> Member(First, 0), floor |-> Start, ceilings |-> Empty,
                 replicas |-> {Member(s, 0) : s \in InitialReplicas}]
    /\ leader = <<Memory(agreed, <<1, 0>>)>>
    /\ acked = {}
    /\ used = [writes |-> 0, restarts |-> 0, tasks |-> 0, ids |-> 2]

-----------------------------------------------------------------------------
(* Redis *)

Unlinked(servers, s) == [t \in Server |-> IF servers[t].upstream = s THEN [servers[t] EXCEPT !.linked = FALSE]
                                                                     ELSE servers[t]]

Write(s) ==
    /\ redis[s].upstream = IsMaster /\ used.writes < MaxWrites
    /\ redis' = [redis EXCEPT ![s].log = Append(@, used.writes + 1)]
    /\ used' = [used EXCEPT !.writes = @ + 1]
    /\ UNCHANGED <<agreed, leader, acked>>

(* A partial resync keeps the log. A full one replaces it. *)
Connect(s, t) ==
    /\ redis[s].upstream = t /\ ~redis[s].linked
    /\ redis[s].sends # NoPassword /\ redis[s].sends = redis[t].accepts
    /\ LET log == IF IsPrefix(redis[s].log, redis[t].log) THEN redis[s].log ELSE redis[t].log
       IN /\ redis' = [redis EXCEPT ![s].linked = TRUE, ![s].id = redis[t].id, ![s].log = log,
                                    ![s].snapshot = Start]
          /\ acked' = acked \cup Range(log)
    /\ UNCHANGED <<agreed, leader, used>>

Replicate(s, t) ==
    /\ redis[s].upstream = t /\ redis[s].linked /\ Len(redis[s].log) < Len(redis[t].log)
    /\ LET write == redis[t].log[Len(redis[s].log) + 1]
       IN /\ redis' = [redis EXCEPT ![s].log = Append(@, write)]
          /\ acked' = acked \cup {write}
    /\ UNCHANGED <<agreed, leader, used>>

(* A restart loses any tail of the log, and everything that was set at run time. *)
Restart(s) ==
    /\ used.restarts < MaxRestarts
    /\ \E kept \in 0..Len(redis[s].log), upstream \in {IsMaster, Nobody} :
         /\ redis' = [Unlinked(redis, s) EXCEPT ![s] =
              [run |-> @.run + 1, log |-> SubSeq(@.log, 1, kept), upstream |-> upstream, linked |-> FALSE,
               id |-> IF upstream = IsMaster THEN used.ids + 1 ELSE @.id,
               snapshot |-> IF upstream = IsMaster /\ "restore" \in Tasks THEN [id |-> @.id, offset |-> kept]
                                                                          ELSE Start,
               accepts |-> NoPassword, sends |-> NoPassword, epoch |-> 0, reading |-> {}, claimed |-> {}]]
         /\ used' = [used EXCEPT !.restarts = @ + 1, !.ids = IF upstream = IsMaster THEN @ + 1 ELSE @]
    /\ UNCHANGED <<agreed, leader, acked>>

-----------------------------------------------------------------------------
(* Epochs *)

Elect ==
    /\ agreed.epoch < MaxEpoch
    /\ agreed' = [agreed EXCEPT !.epoch = @ + 1]
    /\ leader' = Append(leader, Memory(agreed', <<agreed'.epoch, 0>>))
    /\ UNCHANGED <<redis, acked, used>>

ReadEpoch(e, s) ==
    /\ e \notin redis[s].claimed
    /\ redis[s].epoch <= e
    /\ redis' = [redis EXCEPT ![s].reading = @ \cup {e}]
    /\ UNCHANGED <<agreed, leader, acked, used>>

(* One transaction sets the epoch and closes the connections of all other leaders. *)
Claim(e, s) ==
    /\ e \in redis[s].reading
    /\ redis' = [redis EXCEPT ![s].epoch = e, ![s].reading = {}, ![s].claimed = {e}]
    /\ UNCHANGED <<agreed, leader, acked, used>>

Commands(e, m) == e \in redis[m.server].claimed /\ Alive(m)

(* A commit succeeds only if the leader knows the latest value. It ends the task. *)
Commit(e, value, password) ==
    /\ leader[e].view = agreed
    /\ agreed' = value
    /\ leader' = [leader EXCEPT ![e] = Memory(value, password)]
    /\ UNCHANGED <<redis, acked, used>>

NewPassword(e) == <<e, leader[e].password[2] + 1>>

Begin(e, task) ==
    /\ task \in Tasks /\ leader[e].task = "none" /\ used.tasks < MaxTasks
    /\ used' = [used EXCEPT !.tasks = @ + 1]

Abort(e) ==
    /\ leader[e].task # "none"
    /\ leader' = [leader EXCEPT ![e] = Memory(@.view, @.password)]
    /\ UNCHANGED <<agreed, redis, acked, used>>

-----------------------------------------------------------------------------
(* Orders *)

Serving(e) == leader[e].task \notin {"failover", "handover", "restore"}

Detached(s) ==
    [Unlinked(redis, s) EXCEPT ![s].upstream = Nobody, ![s].linked = FALSE,
                               ![s].accepts = NoPassword, ![s].sends = NoPassword]

(* The master gets the password, and is promoted if it is a replica. While a replica leaves, it closes all links. *)
Admit(e) ==
    LET l == leader[e]
        m == l.view.master
        s == m.server
        promoted == redis[s].upstream # IsMaster
        closing == l.leaving # NoMember
        servers == IF closing THEN Unlinked(redis, s) ELSE redis
    IN /\ Serving(e) /\ Commands(e, m)
       /\ redis[s].accepts # l.password \/ promoted \/ (closing /\ l.cut = {})
       /\ redis' = [servers EXCEPT ![s].accepts = l.password, ![s].upstream = IsMaster, ![s].linked = FALSE,
                                   ![s].id = IF promoted THEN used.ids + 1 ELSE @]
       /\ used' = [used EXCEPT !.ids = IF promoted THEN @ + 1 ELSE @]
       /\ leader' = [leader EXCEPT ![e].cut = IF closing THEN {Recorded(Position(s))} ELSE {}]
       /\ UNCHANGED <<agreed, acked>>

Attach(e, m) ==
    LET l == leader[e]
        master == l.view.master.server
    IN /\ Serving(e) /\ m \in l.view.replicas /\ m # l.leaving /\ m \notin DOMAIN l.view.ceilings
       /\ Commands(e, m)
       /\ redis' = [redis EXCEPT ![m.server].sends = l.password, ![m.server].upstream = master,
                                 ![m.server].linked = @ /\ redis[m.server].upstream = master]
       /\ UNCHANGED <<agreed, leader, acked, used>>

-----------------------------------------------------------------------------
(* Joining and leaving *)

Detach(e, s) ==
    /\ Begin(e, "join") /\ e \in redis[s].claimed
    /\ \A m \in Members(leader[e].view) : m.server # s \/ ~Alive(m)
    /\ redis' = Detached(s)
    /\ leader' = [leader EXCEPT ![e].task = "join", ![e].joining = Member(s, redis[s].id)]
    /\ UNCHANGED <<agreed, acked>>

Join(e) ==
    LET l == leader[e]
        master == l.view.master
        m == [l.joining EXCEPT !.foreign = IF @ = redis[master.server].id THEN 0 ELSE @]
    IN /\ l.task = "join" /\ Commands(e, master)
       /\ redis[master.server].upstream = IsMaster  \* until then, it has its predecessor's replication id
       /\ Commit(e, [l.view EXCEPT !.replicas = @ \cup {m}], l.password)

Exclude(e, m) ==
    /\ Begin(e, "leave") /\ m \in leader[e].view.replicas \ DOMAIN leader[e].view.ceilings
    /\ leader' = [leader EXCEPT ![e].task = "leave", ![e].leaving = m, ![e].password = NewPassword(e)]
    /\ UNCHANGED <<agreed, redis, acked>>

(* This is Cut and Drop in one step. *)
Leave(e) ==
    LET l == leader[e]
    IN \E cut \in l.cut : Commit(e, [l.view EXCEPT !.replicas = @ \ {l.leaving}, !.floor = cut], l.password)

SetCeiling(e, m, position) ==
    /\ "ceiling" \in Tasks /\ m \notin DOMAIN leader[e].view.ceilings
    /\ Commit(e, [leader[e].view EXCEPT !.ceilings = (m :> position) @@ @], leader[e].password)

Cut(e) == \E cut \in leader[e].cut : SetCeiling(e, leader[e].leaving, cut)

WithoutCeiling(value, m) == [value EXCEPT !.ceilings = [n \in DOMAIN @ \ {m} |-> @[n]]]

Lift(e, m) ==
    LET l == leader[e]
    IN l.task = "none" /\ m \in DOMAIN l.view.ceilings /\ Commit(e, WithoutCeiling(l.view, m), l.password)

(* The floor makes this safe at once. The implementation keeps the replica until another one has reached its ceiling. *)
Drop(e, m) ==
    LET l == leader[e]
    IN /\ l.task = "none" /\ m \in DOMAIN l.view.ceilings
       /\ Commit(e, [WithoutCeiling(l.view, m) EXCEPT !.replicas = @ \ {m}, !.floor = Higher(@, l.view.ceilings[m])],
                 l.password)

-----------------------------------------------------------------------------
(* Changing the master *)

(* A failover fences the replicas. A handover, which is a planned failover, fences the master. *)
Fence(e, m) ==
    LET l == leader[e]
        task == IF m = l.view.master THEN "handover" ELSE "failover"
    IN /\ IF l.task = task THEN UNCHANGED used ELSE Begin(e, task)
       /\ Commands(e, m)
       /\ redis' = Detached(m.server)
       /\ leader' = [leader EXCEPT ![e].task = task, ![e].fenced = (m :> Position(m.server)) @@ @]
       /\ UNCHANGED <<agreed, acked>>

(* The replicas for which the leader knows a position beyond which they have acknowledged nothing. *)
Bounded(l) == DOMAIN l.fenced \cup DOMAIN l.view.ceilings
AllBounded(l) == l.view.replicas = Bounded(l)
Bound(l, m) == IF m \notin DOMAIN l.fenced THEN l.view.ceilings[m]
               ELSE IF Reached(m, l.fenced[m], 0) THEN Recorded(l.fenced[m]) ELSE Start

Seal(e, m) == leader[e].task = "failover" /\ m \in DOMAIN leader[e].fenced /\ SetCeiling(e, m, Bound(leader[e], m))

(* The password changes, because a master that was never promoted is still a replica that knows it. *)
Succeed(e, m, replicas, ceilings, floor) ==
    Commit(e, [leader[e].view EXCEPT !.master = [m EXCEPT !.foreign = 0], !.replicas = replicas, !.floor = floor,
                                     !.ceilings = ceilings],
           NewPassword(e))

Failover(e, m) ==
    LET l == leader[e]
    IN /\ l.task = "failover" /\ m \in DOMAIN l.fenced
       /\ AllBounded(l) /\ Reached(m, l.fenced[m], l.view.floor.offset)
       /\ \A n \in Bounded(l) : Bound(l, n).offset <= l.fenced[m].offset
       /\ Succeed(e, m, DOMAIN l.fenced \ {m}, Empty, Recorded(l.fenced[m]))

(* Any other server can become the master if its replication ids show that it has reached the highest bound. *)
Has(s, bound) ==
    \E own \in {Position(s), redis[s].snapshot} : own # Start /\ own.id = bound.id /\ own.offset >= bound.offset

Choose(e, s) ==
    LET l == leader[e]
        bounds == {l.view.floor} \cup {Bound(l, n) : n \in Bounded(l)}
    IN /\ IF l.task = "failover" THEN "restore" \in Tasks /\ UNCHANGED used ELSE Begin(e, "restore")
       /\ e \in redis[s].claimed /\ Member(s, 0) # l.view.master /\ l.view.replicas \subseteq Bounded(l)
       /\ redis' = IF redis[s].upstream = IsMaster THEN [Unlinked(redis, s) EXCEPT ![s].accepts = NoPassword]
                                                   ELSE Detached(s)
       /\ \E bound \in bounds :
            /\ \A other \in bounds : other.offset <= bound.offset
            /\ Has(s, bound)
            /\ leader' = [leader EXCEPT ![e].task = "restore", ![e].joining = Member(s, 0),
                                        ![e].fenced = Member(s, 0) :> bound]
       /\ UNCHANGED <<agreed, acked>>

Restore(e) ==
    LET l == leader[e]
    IN l.task = "restore" /\ Succeed(e, l.joining, {}, Empty, l.fenced[l.joining])

Handover(e, m) ==
    LET l == leader[e]
        old == l.view.master
    IN /\ l.task = "handover" /\ m \in l.view.replicas \ DOMAIN l.view.ceilings /\ Commands(e, m)
       /\ Reached(m, Position(m.server), l.fenced[old].offset)
       /\ Succeed(e, m, (l.view.replicas \ {m}) \cup {old}, l.view.ceilings, Recorded(l.fenced[old]))

-----------------------------------------------------------------------------

Next ==
    \/ Elect
    \/ \E s \in Server : Write(s) \/ Restart(s) \/ \E t \in Server : Connect(s, t) \/ Replicate(s, t)
    \/ \E e \in DOMAIN leader :
         \/ Admit(e) \/ Join(e) \/ Leave(e) \/ Cut(e) \/ Restore(e) \/ Abort(e)
         \/ \E s \in Server : ReadEpoch(e, s) \/ Claim(e, s) \/ Detach(e, s) \/ Choose(e, s)
         \/ \E m \in Members(leader[e].view) :
              \/ Attach(e, m) \/ Fence(e, m) \/ Exclude(e, m) \/ Failover(e, m) \/ Handover(e, m)
              \/ Seal(e, m) \/ Lift(e, m) \/ Drop(e, m)

Spec == Init /\ [][Next]_vars

Symmetry == Permutations(InitialReplicas)

(* Every acknowledged write is on a member of the set, unless a member has restarted. *)
OnMember == \A w \in acked : \E m \in Members(agreed) : Alive(m) => w \in Range(redis[m.server].log)

(* The agreed master has every acknowledged write, however many servers have restarted. *)
OnMaster == Alive(agreed.master) => acked \subseteq Range(redis[agreed.master.server].log)

(* Only members of the set are attached to a server, so WAIT counts no other replica. *)
OnlyMembers ==
    \A s \in Server : redis[s].linked => \E m \in Members(agreed) : m.server = s /\ Alive(m)
=============================================================================
