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
(* The model omits the following, because safety does not depend on it:    *)
(*  - Elections and FOLLOWERINFO. Any server may try to lead at any time,  *)
(*    with any epoch newer than those it has accepted.                     *)
(*  - DIFF, TRUNC and SNAP. A synchronising follower may, in any number of *)
(*    steps, truncate entries that the leader lacks and append entries     *)
(*    that it lacks itself. It may crash after each step.                  *)
(*  - Volatile copies. A step that changes history, acceptedEpoch or       *)
(*    currentEpoch is the moment when the change becomes durable. The      *)
(*    resulting acknowledgement (ACKEPOCH, ACK) exists from then on.       *)
(***************************************************************************)
EXTENDS Integers, Sequences, FiniteSets

CONSTANTS
    Server,    \* The voters.
    MaxEpoch,  \* Epochs are 1..MaxEpoch; 0 stands for "none yet".
    MaxTxns    \* The maximum number of proposals, over all epochs.

VARIABLES
    (* Durable state. A transaction is identified by its zxid, <<epoch, counter>>. *)
    history,        \* [Server -> Seq(Zxid)] the log
    acceptedEpoch,  \* [Server -> 0..MaxEpoch] f.p: the server follows no older epoch
    currentEpoch,   \* [Server -> 0..MaxEpoch] f.a: the epoch whose history the log begins with
    (* Volatile state. *)
    leading,        \* [Server -> 0..MaxEpoch] the epoch that the server leads or tries to lead, or 0
    delivered,      \* [Server -> Seq(Zxid)] the last applied prefix; a restarted server applies it again
    (* History variables, which are never retracted. *)
    messages,       \* the LEADERINFO and ACKEPOCH messages sent
    initial,        \* the NEWLEADER record [epoch, leader, history] of each epoch that has begun
    acked,          \* [Epoch -> [Server -> Int]] acknowledged: -1 nothing, 0 NEWLEADER, n NEWLEADER and n proposals
    proposed,       \* [Epoch -> Nat] the number of transactions proposed
    committed       \* [Epoch -> Int] -1 until established (UPTODATE), then the number committed

durable  == <<history, acceptedEpoch, currentEpoch>>
volatile == <<leading, delivered>>
facts    == <<messages, initial, acked, proposed, committed>>
vars     == <<history, acceptedEpoch, currentEpoch, leading, delivered, messages, initial, acked, proposed, committed>>

Epoch == 1..MaxEpoch

IsQuorum(servers) == 2 * Cardinality(servers) > Cardinality(Server)

------------------------------------------------------------------------------
(* Histories *)

Max(a, b) == IF a > b THEN a ELSE b

Last(h) == IF h = <<>> THEN <<0, 0>> ELSE h[Len(h)]

Before(a, b) == a[1] < b[1] \/ (a[1] = b[1] /\ a[2] < b[2])  \* The order of zxids.

IsPrefix(g, h) == Len(g) <= Len(h) /\ g = SubSeq(h, 1, Len(g))

Agree(g, h) == IsPrefix(g, h) \/ IsPrefix(h, g)

Shared(g, h) ==  \* The length of their longest common prefix.
    LET shorter == IF Len(g) < Len(h) THEN Len(g) ELSE Len(h)
        differ == {n \in 1..shorter : g[n] # h[n]}
    IN  IF differ = {} THEN shorter ELSE (CHOOSE n \in differ : \A m \in differ : n <= m) - 1

Begun(e) == \E b \in initial : b.epoch = e

Initial(e) == (CHOOSE b \in initial : b.epoch = e).history  \* The initial history of epoch e.

Whole(e) == Initial(e) \o [n \in 1..proposed[e] |-> <<e, n>>]

Established(e) == committed[e] >= 0

Committed(e) == SubSeq(Whole(e), 1, Len(Initial(e)) + committed[e])

RECURSIVE Sum(_)
Sum(n) == IF n = 0 THEN 0 ELSE proposed[n] + Sum(n - 1)

------------------------------------------------------------------------------
Init ==
    /\ history = [s \in Server |-> <<>>]
    /\ acceptedEpoch = [s \in Server |-> 0]
    /\ currentEpoch = [s \in Server |-> 0]
    /\ leading = [s \in Server |-> 0]
    /\ delivered = [s \in Server |-> <<>>]
    /\ messages = {}
    /\ initial = {}
    /\ acked = [e \in Epoch |-> [s \in Server |-> -1]]
    /\ proposed = [e \in Epoch |-> 0]
    /\ committed = [e \in Epoch |-> -1]

(* Discovery *)

AckEpoch(s, leader, e) ==
    [type |-> "ACKEPOCH", from |-> s, to |-> leader, epoch |-> e, current |-> currentEpoch[s], last |-> Last(history[s])]

(* A server tries to lead epoch e: it accepts the epoch itself and sends LEADERINFO. *)
NewEpoch(s, e) ==
    /\ e > acceptedEpoch[s]
    /\ acceptedEpoch' = [acceptedEpoch EXCEPT ![s] = e]
    /\ leading' = [leading EXCEPT ![s] = e]
    /\ messages' = messages \union {[type |-> "LEADERINFO", from |-> s, epoch |-> e], AckEpoch(s, s, e)}
    /\ UNCHANGED <<history, currentEpoch, delivered, initial, acked, proposed, committed>>

(* A server accepts another server's epoch, unless it has already accepted that epoch or a newer one. *)
AcceptEpoch(s, leader, e) ==
    /\ e > acceptedEpoch[s]
    /\ [type |-> "LEADERINFO", from |-> leader, epoch |-> e] \in messages
    /\ messages' = messages \union {AckEpoch(s, leader, e)}
    /\ acceptedEpoch' = [acceptedEpoch EXCEPT ![s] = e]
    /\ leading' = [leading EXCEPT ![s] = 0]
    /\ UNCHANGED <<history, currentEpoch, delivered, initial, acked, proposed, committed>>

(* Synchronisation *)

AsRecent(s, m) ==  \* The server's history is at least as recent as the one in the ACKEPOCH.
    \/ m.current < currentEpoch[s]
    \/ m.current = currentEpoch[s] /\ ~Before(Last(history[s]), m.last)

(* A quorum with no more recent history has accepted the epoch. The leader's history becomes the initial history. *)
Begin(s) ==
    LET e == leading[s]
        quorum == {m.from : m \in {n \in messages :
                        n.type = "ACKEPOCH" /\ n.to = s /\ n.epoch = e /\ AsRecent(s, n)}}
    IN  /\ e > 0 /\ acceptedEpoch[s] = e /\ currentEpoch[s] < e
        /\ ~\E b \in initial : b.epoch = e /\ b.leader = s
        /\ IsQuorum(quorum)
        /\ initial' = initial \union {[epoch |-> e, leader |-> s, history |-> history[s]]}
        /\ UNCHANGED <<durable, volatile, messages, acked, proposed, committed>>

(* A follower moves its history one step towards the leader's. It never truncates their common prefix. *)
Synchronise(s, h) ==
    LET e == acceptedEpoch[s]
    IN  /\ e > currentEpoch[s] /\ Begun(e)
        /\ h # history[s]
        /\ Len(h) >= Shared(history[s], Whole(e))
        /\ IsPrefix(h, history[s]) \/ IsPrefix(h, Whole(e))
        /\ history' = [history EXCEPT ![s] = h]
        /\ UNCHANGED <<acceptedEpoch, currentEpoch, volatile, facts>>

(* Once the initial history is durable, a server enters the epoch and acknowledges NEWLEADER. *)
EnterEpoch(s) ==
    LET e == acceptedEpoch[s]
    IN  /\ e > currentEpoch[s] /\ Begun(e)
        /\ IsPrefix(Initial(e), history[s]) /\ IsPrefix(history[s], Whole(e))
        /\ currentEpoch' = [currentEpoch EXCEPT ![s] = e]
        /\ acked' = [acked EXCEPT ![e][s] = Len(history[s]) - Len(Initial(e))]
        /\ UNCHANGED <<history, acceptedEpoch, volatile, messages, initial, proposed, committed>>

Acknowledged(e, n) == {s \in Server : acked[e][s] >= n}

(* A quorum acknowledged NEWLEADER: the initial history is committed. The leader delivers it and sends UPTODATE. *)
Establish(s) ==
    LET e == leading[s]
    IN  /\ e > 0 /\ currentEpoch[s] = e /\ ~Established(e)
        /\ IsQuorum(Acknowledged(e, 0))
        /\ committed' = [committed EXCEPT ![e] = 0]
        /\ delivered' = [delivered EXCEPT ![s] = Initial(e)]
        /\ UNCHANGED <<durable, leading, messages, initial, acked, proposed>>

(* Broadcast *)

(* The leader of an established epoch proposes transactions, up to the n-th of the epoch. *)
Propose(s, n) ==
    LET e == leading[s]
    IN  /\ e > 0 /\ currentEpoch[s] = e /\ Established(e)
        /\ n > proposed[e]
        /\ proposed' = [proposed EXCEPT ![e] = n]
        /\ UNCHANGED <<durable, volatile, messages, initial, acked, committed>>

(* A server that entered the epoch, and has not accepted a newer one, logs and acknowledges the first n proposals. *)
Log(s, n) ==
    LET e == currentEpoch[s]
    IN  /\ e > 0 /\ acceptedEpoch[s] = e
        /\ acked[e][s] < n /\ n <= proposed[e]
        /\ history' = [history EXCEPT ![s] = SubSeq(Whole(e), 1, Len(Initial(e)) + n)]
        /\ acked' = [acked EXCEPT ![e][s] = n]
        /\ UNCHANGED <<acceptedEpoch, currentEpoch, volatile, messages, initial, proposed, committed>>

(* A quorum has logged the first n proposals. The leader delivers them and sends COMMIT. *)
Commit(s, n) ==
    LET e == leading[s]
    IN  /\ e > 0 /\ currentEpoch[s] = e /\ Established(e)
        /\ committed[e] < n /\ n <= proposed[e]
        /\ IsQuorum(Acknowledged(e, n))
        /\ committed' = [committed EXCEPT ![e] = n]
        /\ delivered' = [delivered EXCEPT ![s] = SubSeq(Whole(e), 1, Len(Initial(e)) + n)]
        /\ UNCHANGED <<durable, leading, messages, initial, acked, proposed>>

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

Next ==
    \E s \in Server :
        \/ \E e \in Epoch : NewEpoch(s, e) \/ \E leader \in Server : AcceptEpoch(s, leader, e)
        \/ Begin(s)
        \/ \E n \in 0..Len(history[s]) : Synchronise(s, SubSeq(history[s], 1, n))
        \/ /\ acceptedEpoch[s] > 0 /\ Begun(acceptedEpoch[s])
           /\ LET whole == Whole(acceptedEpoch[s])
              IN  \E n \in 0..Len(whole) : Synchronise(s, SubSeq(whole, 1, n))
        \/ EnterEpoch(s)
        \/ Establish(s)
        \/ leading[s] > 0 /\ Sum(MaxEpoch) < MaxTxns /\ Propose(s, proposed[leading[s]] + 1)
        \/ \E n \in 1..MaxTxns : Log(s, n) \/ Commit(s, n)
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
    /\ committed \in [Epoch -> -1..MaxTxns]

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

(* Every committed transaction remains in the logs of a quorum. [Committed log durability] *)
Durability ==
    \A e \in Epoch : Established(e) => IsQuorum({s \in Server : IsPrefix(Committed(e), history[s])})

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
    /\ Durability
    /\ Integrity
    /\ PrimaryOrder
    /\ ProcessConsistency
=============================================================================
