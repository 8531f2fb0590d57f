-------------------------------- MODULE Zab --------------------------------
(***************************************************************************)
(* Zab 1.0, the protocol by which the members of a ZooKeeper ensemble      *)
(* agree on one history of transactions. It has three phases: discovery of *)
(* a new epoch, synchronisation of a quorum with the leader's history, and *)
(* broadcast. Servers may crash at any point.                              *)
(*                                                                         *)
(* Based on F. Junqueira, B. Reed, M. Serafini: "Zab: High-performance     *)
(* broadcast for primary-backup systems" (DSN 2011), the ZooKeeper         *)
(* project's document "Zab 1.0", and the invariants of its protocol        *)
(* specification. The text was written for Quorate, in the style of        *)
(* Lamport's Paxos: a sent message remains forever, and any server may act *)
(* on it at any later time, or never. The model therefore has no links     *)
(* that lose messages or break, and no message order except what the       *)
(* guards require.                                                         *)
(*                                                                         *)
(* The voters may change, as in A. Shraer et al.: "Dynamic reconfiguration *)
(* of primary/backup clusters" (USENIX ATC 2012). A reconfig transaction   *)
(* proposes a configuration, whose version is the transaction's zxid.      *)
(* Servers that are not voters follow, log and acknowledge, but do not     *)
(* count. With Targets = {}, the configuration is fixed.                   *)
(*                                                                         *)
(* The model omits the following, because safety does not depend on it:    *)
(*  - Elections and FOLLOWERINFO. Any server may try to lead at any time,  *)
(*    with any epoch newer than those it has accepted.                     *)
(*  - DIFF, TRUNC and SNAP. A synchronising follower may, in any number of *)
(*    steps, truncate entries that the leader lacks and append entries     *)
(*    that it lacks itself. It may crash after each step.                  *)
(*  - Volatile copies. A step that changes history, acceptedEpoch or       *)
(*    currentEpoch is the moment when the change becomes durable. The      *)
(*    resulting acknowledgement (ACKEPOCH, ACK) exists from then on.       *)
(*  - How a server learns that a configuration is committed: from COMMIT,  *)
(*    UPTODATE, the next reconfig, or an election notification.            *)
(***************************************************************************)
EXTENDS Integers, Sequences, FiniteSets

CONSTANTS
    Server,    \* All servers.
    Voters,    \* The voters of the first configuration.
    Targets,   \* The sets of voters that a reconfig may propose.
    MaxEpoch,  \* Epochs are 1..MaxEpoch; 0 stands for "none yet".
    MaxTxns    \* The maximum number of proposals, over all epochs.

VARIABLES
    (* Durable state. A transaction is identified by its zxid, <<epoch, counter>>. *)
    history,        \* [Server -> Seq(Zxid)] the log
    acceptedEpoch,  \* [Server -> 0..MaxEpoch] f.p: the server follows no older epoch
    currentEpoch,   \* [Server -> 0..MaxEpoch] f.a: the epoch whose history the log begins with
    active,         \* [Server -> Configuration] the newest configuration that the server knows to be committed
    pending,        \* [Server -> Configuration] a proposed configuration, or the active one if there is none
    (* Volatile state. *)
    leading,        \* [Server -> 0..MaxEpoch] the epoch that the server leads or tries to lead, or 0
    delivered,      \* [Server -> Seq(Zxid)] the last applied prefix; a restarted server applies it again
    (* History variables, which are never retracted. *)
    messages,       \* the LEADERINFO and ACKEPOCH messages sent
    initial,        \* the NEWLEADER record [epoch, leader, history, old, new] of each epoch that has begun
    acked,          \* [Epoch -> [Server -> Int]] acknowledged: -1 nothing, 0 NEWLEADER, n NEWLEADER and n proposals
    proposed,       \* [Epoch -> Nat] the number of transactions proposed
    joint,          \* [Epoch -> Seq([old, new])] the leader's active and pending configuration at each proposal
    committed       \* [Epoch -> Int] -1 until established (UPTODATE), then the number committed

configs  == <<active, pending>>
durable  == <<history, acceptedEpoch, currentEpoch, configs>>
volatile == <<leading, delivered>>
facts    == <<messages, initial, acked, proposed, joint, committed>>
vars     == <<durable, volatile, facts>>

Epoch == 1..MaxEpoch

------------------------------------------------------------------------------
(* Histories *)

Max(a, b) == IF a > b THEN a ELSE b

Last(h) == IF h = <<>> THEN <<0, 0>> ELSE h[Len(h)]

Before(a, b) == a[1] < b[1] \/ (a[1] = b[1] /\ a[2] < b[2])  \* The order of zxids.

IsPrefix(g, h) == Len(g) <= Len(h) /\ g = SubSeq(h, 1, Len(g))

Prefixes(h) == {SubSeq(h, 1, n) : n \in 0..Len(h)}

Agree(g, h) == IsPrefix(g, h) \/ IsPrefix(h, g)

Shared(g, h) ==  \* The length of their longest common prefix.
    LET shorter == IF Len(g) < Len(h) THEN Len(g) ELSE Len(h)
        differ == {n \in 1..shorter : g[n] # h[n]}
    IN  IF differ = {} THEN shorter ELSE (CHOOSE n \in differ : \A m \in differ : n <= m) - 1

Begun(e) == \E b \in initial : b.epoch = e

NewLeader(e) == CHOOSE b \in initial : b.epoch = e

Initial(e) == NewLeader(e).history  \* The initial history of epoch e.

Whole(e) == Initial(e) \o [n \in 1..proposed[e] |-> <<e, n>>]

Established(e) == committed[e] >= 0

Committed(e) == SubSeq(Whole(e), 1, Len(Initial(e)) + committed[e])

RECURSIVE Sum(_)
Sum(n) == IF n = 0 THEN 0 ELSE proposed[n] + Sum(n - 1)

------------------------------------------------------------------------------
(* Configurations *)

First == [version |-> <<0, 0>>, voters |-> Voters]

IsQuorum(servers, c) == 2 * Cardinality(servers \intersect c.voters) > Cardinality(c.voters)

Older(c, d) == Before(c.version, d.version)

Newer(c, d) == IF Older(c, d) THEN d ELSE c

(* The configurations whose quorums must acknowledge the n-th proposal of epoch e, or NEWLEADER if n = 0. *)
Joint(e, n) == IF n = 0 THEN NewLeader(e) ELSE joint[e][n]

(* The configuration with which the leader of an established epoch works. *)
InForce(e) == Joint(e, committed[e]).new

(* The committed configurations. Establishing an epoch commits its leader's pending one, even without a log entry. *)
Chosen == UNION {{Joint(e, n).new : n \in 0..committed[e]} : e \in Epoch}

Proposal(zxid) == joint[zxid[1]][zxid[2]]

IsReconfig(zxid) == Proposal(zxid).new.version = zxid

(* The configuration of the last reconfig in h if that is newer than the server's active one, and otherwise c. *)
Logged(s, h, c) ==
    LET newer == {n \in 1..Len(h) : IsReconfig(h[n]) /\ Before(active[s].version, h[n])}
    IN  IF Targets = {} \/ newer = {} THEN c ELSE Proposal(h[CHOOSE n \in newer : \A m \in newer : m <= n]).new

(* A reconfig in the log counts as pending, whatever the server has stored. *)
Pending(s) == Logged(s, history[s], pending[s])

(* The server has durably activated the configuration c, or a newer one. *)
Activated(s, c) == ~Older(active[s], c)

(* The server replaces its log by h. It stores the configuration of a reconfig that it appends as pending. *)
Write(s, h) ==
    /\ history' = [history EXCEPT ![s] = h]
    /\ pending' = [pending EXCEPT ![s] = Logged(s, SubSeq(h, Shared(history[s], h) + 1, Len(h)), @)]

------------------------------------------------------------------------------
Init ==
    /\ history = [s \in Server |-> <<>>]
    /\ acceptedEpoch = [s \in Server |-> 0]
    /\ currentEpoch = [s \in Server |-> 0]
    /\ active = [s \in Server |-> First]
    /\ pending = active
    /\ leading = [s \in Server |-> 0]
    /\ delivered = [s \in Server |-> <<>>]
    /\ messages = {}
    /\ initial = {}
    /\ acked = [e \in Epoch |-> [s \in Server |-> -1]]
    /\ proposed = [e \in Epoch |-> 0]
    /\ joint = [e \in Epoch |-> <<>>]
    /\ committed = [e \in Epoch |-> -1]

(* Discovery *)

AckEpoch(s, leader, e) ==
    [type |-> "ACKEPOCH", from |-> s, to |-> leader, epoch |-> e, current |-> currentEpoch[s], last |-> Last(history[s])]

LeaderInfo(s, e) == [type |-> "LEADERINFO", from |-> s, epoch |-> e, active |-> active[s]]

(* A voter tries to lead epoch e: it accepts the epoch itself and sends LEADERINFO. *)
NewEpoch(s, e) ==
    /\ e > acceptedEpoch[s]
    /\ s \in active[s].voters
    /\ acceptedEpoch' = [acceptedEpoch EXCEPT ![s] = e]
    /\ leading' = [leading EXCEPT ![s] = e]
    /\ messages' = messages \union {LeaderInfo(s, e), AckEpoch(s, s, e)}
    /\ UNCHANGED <<history, currentEpoch, configs, delivered, initial, acked, proposed, joint, committed>>

(* A server accepts another server's epoch, unless it has already accepted that epoch or a newer one. The leader
   refuses a learner whose active configuration is newer than its own. *)
AcceptEpoch(s, leader, e) ==
    /\ e > acceptedEpoch[s]
    /\ \E m \in messages : m.type = "LEADERINFO" /\ m.from = leader /\ m.epoch = e /\ ~Older(m.active, active[s])
    /\ messages' = messages \union {AckEpoch(s, leader, e)}
    /\ acceptedEpoch' = [acceptedEpoch EXCEPT ![s] = e]
    /\ leading' = [leading EXCEPT ![s] = 0]
    /\ UNCHANGED <<history, currentEpoch, configs, delivered, initial, acked, proposed, joint, committed>>

(* Synchronisation *)

AsRecent(s, m) ==  \* The server's history is at least as recent as the one in the ACKEPOCH.
    \/ m.current < currentEpoch[s]
    \/ m.current = currentEpoch[s] /\ ~Before(Last(history[s]), m.last)

(* Quorums of the active and the pending configuration have accepted the epoch, the former with no more recent
   history. The leader's history becomes the initial history. *)
Begin(s) ==
    LET e == leading[s]
        acks == {m \in messages : m.type = "ACKEPOCH" /\ m.to = s /\ m.epoch = e}
    IN  /\ e > 0 /\ acceptedEpoch[s] = e /\ currentEpoch[s] < e
        /\ ~\E b \in initial : b.epoch = e /\ b.leader = s
        /\ IsQuorum({m.from : m \in {n \in acks : AsRecent(s, n)}}, active[s])
        /\ IsQuorum({m.from : m \in acks}, Pending(s))
        /\ initial' = initial \union
                {[epoch |-> e, leader |-> s, history |-> history[s], old |-> active[s], new |-> Pending(s)]}
        /\ UNCHANGED <<durable, volatile, messages, acked, proposed, joint, committed>>

(* A leader synchronises only a learner that has activated the leader's active configuration. If the learner receives
   a history h with proposals of this epoch, that configuration is at least the one of the last proposal. *)
Admitted(s, e, h) == Activated(s, Joint(e, IF Last(h)[1] = e THEN Last(h)[2] ELSE 0).old)

(* A follower moves its history one step towards the leader's. It never truncates their common prefix. *)
Synchronise(s, h) ==
    LET e == acceptedEpoch[s]
    IN  /\ e > currentEpoch[s] /\ Begun(e)
        /\ h # history[s]
        /\ Len(h) >= Shared(history[s], Whole(e))
        /\ IsPrefix(h, history[s]) \/ IsPrefix(h, Whole(e))
        /\ Admitted(s, e, h)
        /\ Write(s, h)
        /\ UNCHANGED <<acceptedEpoch, currentEpoch, active, volatile, facts>>

Synchronised(s, e) ==
    /\ e > currentEpoch[s] /\ Begun(e)
    /\ IsPrefix(Initial(e), history[s]) /\ IsPrefix(history[s], Whole(e))
    /\ Admitted(s, e, history[s])

(* NEWLEADER carries the leader's pending configuration, or else the active one. Once the epoch is established, it
   always carries the active one, which an admitted learner already has. *)
Announced(s, e) == Newer(active[s], NewLeader(e).new)

(* A server replaces its pending configuration by the one in NEWLEADER. *)
StoreAnnounced(s) ==
    LET e == acceptedEpoch[s]
    IN  /\ Synchronised(s, e) /\ pending[s] # Announced(s, e)
        /\ pending' = [pending EXCEPT ![s] = Announced(s, e)]
        /\ UNCHANGED <<history, acceptedEpoch, currentEpoch, active, volatile, facts>>

(* Once the initial history and that configuration are durable, a server enters the epoch and acknowledges NEWLEADER. *)
EnterEpoch(s) ==
    LET e == acceptedEpoch[s]
    IN  /\ Synchronised(s, e)
        /\ pending[s] = Announced(s, e)
        /\ currentEpoch' = [currentEpoch EXCEPT ![s] = e]
        /\ acked' = [acked EXCEPT ![e][s] = Len(history[s]) - Len(Initial(e))]
        /\ UNCHANGED <<history, acceptedEpoch, configs, volatile, messages, initial, proposed, joint, committed>>

Acknowledged(e, n) == {s \in Server : acked[e][s] >= n}

(* Both quorums acknowledged NEWLEADER: the initial history and the pending configuration are committed. The leader
   delivers the history and sends UPTODATE. *)
Establish(s) ==
    LET e == leading[s]
    IN  /\ e > 0 /\ currentEpoch[s] = e /\ ~Established(e)
        /\ IsQuorum(Acknowledged(e, 0), NewLeader(e).old)
        /\ IsQuorum(Acknowledged(e, 0), NewLeader(e).new)
        /\ committed' = [committed EXCEPT ![e] = 0]
        /\ delivered' = [delivered EXCEPT ![s] = Initial(e)]
        /\ UNCHANGED <<durable, leading, messages, initial, acked, proposed, joint>>

(* Broadcast *)

(* The server leads the established epoch e, and has not committed its own removal. *)
Leads(s, e) == e > 0 /\ currentEpoch[s] = e /\ Established(e) /\ s \in InForce(e).voters

(* The leader proposes transactions, up to the n-th of the epoch, with the configuration c as the pending one. *)
Extend(e, n, c) ==
    /\ proposed' = [proposed EXCEPT ![e] = n]
    /\ joint' = [joint EXCEPT ![e] = @ \o [k \in 1..(n - proposed[e]) |-> [old |-> InForce(e), new |-> c]]]
    /\ UNCHANGED <<durable, volatile, messages, initial, acked, committed>>

Propose(s, n) ==
    LET e == leading[s] IN Leads(s, e) /\ n > proposed[e] /\ Extend(e, n, Joint(e, proposed[e]).new)

(* The leader proposes a reconfig, if the previous one is committed. *)
Reconfigure(s, voters) ==
    LET e == leading[s]
    IN  /\ Leads(s, e) /\ voters # InForce(e).voters
        /\ Joint(e, proposed[e]).new = InForce(e)
        /\ Extend(e, proposed[e] + 1, [version |-> <<e, proposed[e] + 1>>, voters |-> voters])

(* A server activates the previous configuration before it stores or logs a reconfig, with or without a log entry for
   the previous one. Otherwise it could lead with two configurations that are not consecutive. *)
MayStore(s, zxid) == IsReconfig(zxid) => Activated(s, Proposal(zxid).old)

(* A server stores the configuration of the reconfig that it logs next. It may crash before the entry is durable. *)
StorePending(s) ==
    LET e == acceptedEpoch[s]
        zxid == Whole(e)[Len(history[s]) + 1]
    IN  /\ Targets # {} /\ Begun(e) /\ IsPrefix(history[s], Whole(e)) /\ history[s] # Whole(e)
        /\ IsReconfig(zxid) /\ Before(active[s].version, zxid) /\ pending[s].version # zxid
        /\ MayStore(s, zxid)
        /\ currentEpoch[s] = e \/ Admitted(s, e, <<zxid>>)
        /\ pending' = [pending EXCEPT ![s] = Proposal(zxid).new]
        /\ UNCHANGED <<history, acceptedEpoch, currentEpoch, active, volatile, facts>>

(* A server that entered the epoch, and has not accepted a newer one, logs the first n proposals. It withholds the
   acknowledgement until it has activated the configuration that the leader had activated when it proposed the n-th. *)
Log(s, n) ==
    LET e == currentEpoch[s]
    IN  /\ e > 0 /\ acceptedEpoch[s] = e
        /\ acked[e][s] < n /\ n <= proposed[e] /\ Len(history[s]) <= Len(Initial(e)) + n
        /\ \A k \in (acked[e][s] + 1)..n : MayStore(s, <<e, k>>)
        /\ Write(s, SubSeq(Whole(e), 1, Len(Initial(e)) + n))
        /\ acked' = IF Activated(s, Joint(e, n).old) THEN [acked EXCEPT ![e][s] = n] ELSE acked
        /\ UNCHANGED <<acceptedEpoch, currentEpoch, active, volatile, messages, initial, proposed, joint, committed>>

(* Both quorums of each of the first n proposals have logged it. The leader delivers them and sends COMMIT. It commits
   nothing after a reconfig that removes it. *)
Commit(s, n) ==
    LET e == leading[s]
    IN  /\ Leads(s, e)
        /\ committed[e] < n /\ n <= proposed[e]
        /\ \A k \in (committed[e] + 1)..n :
                /\ s \in Joint(e, k - 1).new.voters
                /\ IsQuorum(Acknowledged(e, k), Joint(e, k).old)
                /\ IsQuorum(Acknowledged(e, k), Joint(e, k).new)
        /\ committed' = [committed EXCEPT ![e] = n]
        /\ delivered' = [delivered EXCEPT ![s] = SubSeq(Whole(e), 1, Len(Initial(e)) + n)]
        /\ UNCHANGED <<durable, leading, messages, initial, acked, proposed, joint>>

(* A server durably activates a newer committed configuration, and drops a pending one that is not newer. A leader
   steps down, unless it has committed the configuration itself. *)
Activate(s, c) ==
    LET e == leading[s]
        own == e > 0 /\ currentEpoch[s] = e /\ Established(e) /\ ~Older(InForce(e), c)
    IN  /\ Older(active[s], c)
        /\ active' = [active EXCEPT ![s] = c]
        /\ pending' = [pending EXCEPT ![s] = Newer(c, @)]
        /\ leading' = IF own THEN leading ELSE [leading EXCEPT ![s] = 0]
        /\ UNCHANGED <<history, acceptedEpoch, currentEpoch, delivered, facts>>

(* A follower delivers the first n transactions of the committed history. *)
Deliver(s, n) ==
    LET e == currentEpoch[s]
    IN  /\ e > 0 /\ acceptedEpoch[s] = e /\ Established(e)
        /\ n <= Len(Committed(e))
        /\ delivered' = [delivered EXCEPT ![s] = SubSeq(Committed(e), 1, n)]
        /\ UNCHANGED <<durable, leading, facts>>

(* Failures *)

(* A leader steps down because it lost its quorum or saw a newer epoch, or it crashes and restarts from its durable
   state. A follower's crash needs no action, because each of its steps is optional. *)
StepDown(s) ==
    /\ leading[s] > 0
    /\ leading' = [leading EXCEPT ![s] = 0]
    /\ UNCHANGED <<durable, delivered, facts>>

Discover(s, e) == NewEpoch(s, e) \/ \E leader \in Server : AcceptEpoch(s, leader, e)

(* The steps of a server in its accepted epoch. *)
Participate(s) ==
    \/ Begin(s)
    \/ /\ acceptedEpoch[s] > currentEpoch[s] /\ Begun(acceptedEpoch[s])
       /\ \E h \in Prefixes(history[s]) \union Prefixes(Whole(acceptedEpoch[s])) : Synchronise(s, h)
    \/ StoreAnnounced(s)
    \/ EnterEpoch(s)
    \/ Establish(s)
    \/ /\ leading[s] > 0 /\ Sum(MaxEpoch) < MaxTxns
       /\ Propose(s, proposed[leading[s]] + 1) \/ \E voters \in Targets : Reconfigure(s, voters)
    \/ StorePending(s)
    \/ \E n \in 1..MaxTxns : Log(s, n) \/ Commit(s, n)

Learn(s) == \E c \in Chosen : Activate(s, c)

Next ==
    \E s \in Server :
        \/ \E e \in Epoch : Discover(s, e)
        \/ Participate(s)
        \/ Learn(s)
        \/ /\ currentEpoch[s] > 0 /\ Established(currentEpoch[s])
           /\ Deliver(s, Len(Committed(currentEpoch[s])))
        \/ StepDown(s)

Spec == Init /\ [][Next]_vars

------------------------------------------------------------------------------
(* Invariants. The names in brackets are those of the paper or of the ZooKeeper project's specification. *)

Zxid == Epoch \X (1..MaxTxns)

TypeOK ==
    /\ \A s \in Server : \A n \in 1..Len(history[s]) : history[s][n] \in Zxid
    /\ acceptedEpoch \in [Server -> 0..MaxEpoch]
    /\ currentEpoch \in [Server -> 0..MaxEpoch]
    /\ leading \in [Server -> 0..MaxEpoch]
    /\ \A b \in initial : b.epoch \in Epoch /\ b.leader \in Server
    /\ acked \in [Epoch -> [Server -> -1..MaxTxns]]
    /\ proposed \in [Epoch -> 0..MaxTxns]
    /\ \A e \in Epoch : Len(joint[e]) = proposed[e]
    /\ committed \in [Epoch -> -1..MaxTxns]
    /\ \A s \in Server : active[s] \in Chosen \union {First} /\ ~Older(pending[s], active[s])

(* An epoch has at most one leader that a quorum accepted. [Leadership] *)
Leadership == \A b, c \in initial : b.epoch = c.epoch => b = c

(* No server follows an epoch that it has not accepted. *)
EpochOrder == \A s \in Server : currentEpoch[s] <= acceptedEpoch[s]

(* Of the sequences that any two servers delivered, one is a prefix of the other. [Agreement, Total order] *)
Agreement == \A s, t \in Server : Agree(delivered[s], delivered[t])

(* Every delivered transaction is committed in some epoch. *)
DeliveredIsCommitted ==
    \A s \in Server : delivered[s] # <<>> => \E e \in Epoch : Established(e) /\ IsPrefix(delivered[s], Committed(e))

(* An epoch's commits are in the initial history of every later epoch. [Leader completeness, Primary integrity] *)
LeaderCompleteness ==
    \A d, e \in Epoch : d < e /\ Established(d) /\ Begun(e) => IsPrefix(Committed(d), Initial(e))

(* The leader of every later epoch knows an epoch's committed configuration, or a newer one. *)
ConfigurationCompleteness ==
    \A d, e \in Epoch : d < e /\ Established(d) /\ Begun(e) => ~Older(NewLeader(e).new, InForce(d))

(* Every committed transaction remains in the logs of a quorum. [Committed log durability] *)
Durable(e) == LET h == Committed(e) IN IsQuorum({s \in Server : IsPrefix(h, history[s])}, InForce(e))

Durability == \A e \in Epoch : Established(e) => Durable(e)

(* Every logged transaction was proposed. [Integrity] *)
Integrity == \A s \in Server : \A n \in 1..Len(history[s]) : history[s][n][2] <= proposed[history[s][n][1]]

(* In every log the epochs are in increasing order, [Global primary order]
   and each epoch's transactions are a prefix of its proposals. [Local primary order] *)
PrimaryOrder ==
    \A s \in Server :
        LET h == history[s]
        IN  \A n \in 1..Len(h) :
                IF n > 1 /\ h[n - 1][1] = h[n][1] THEN h[n][2] = h[n - 1][2] + 1
                                                 ELSE h[n][2] = 1 /\ (n = 1 \/ h[n - 1][1] < h[n][1])

(* The log of a server in an epoch is a prefix of that epoch's history. [Process consistency] *)
ProcessConsistency ==
    \A s \in Server : currentEpoch[s] > 0 /\ acceptedEpoch[s] = currentEpoch[s] =>
        IsPrefix(Initial(currentEpoch[s]), history[s]) /\ IsPrefix(history[s], Whole(currentEpoch[s]))

Safety ==
    /\ TypeOK
    /\ Leadership
    /\ EpochOrder
    /\ Agreement
    /\ DeliveredIsCommitted
    /\ LeaderCompleteness
    /\ ConfigurationCompleteness
    /\ Durability
    /\ Integrity
    /\ PrimaryOrder
    /\ ProcessConsistency
=============================================================================
