---------------------------- MODULE MCZabReconfig ----------------------------
(* Zab with reconfiguration, reduced so that TLC can check it exhaustively. *)
EXTENDS Zab

CONSTANTS
    Serial,  \* If TRUE, an epoch starts only after the previous one has begun, and ends all steps in earlier epochs.
    Cast     \* [Epoch -> [leaders, learners, goal]] the servers that may lead an epoch, the others that may accept
             \* it, and, if Serial, the value that its `committed` must reach before the next epoch starts.

Anyone == [e \in Epoch |-> [leaders |-> Server, learners |-> Server, goal |-> -1]]

MayEnd(e) == e = 0 \/ (Begun(e) /\ committed[e] >= Cast[e].goal)

InCast(s) ==
    /\ leading[s] > 0 => s \in Cast[leading[s]].leaders
    /\ acceptedEpoch[s] > 0 => s \in Cast[acceptedEpoch[s]].leaders \union Cast[acceptedEpoch[s]].learners

(* The oldest epoch in which servers still take steps. *)
Oldest ==
    IF Serial THEN LET es == {acceptedEpoch[s] : s \in Server} IN CHOOSE e \in es : \A d \in es : d <= e ELSE 0

(* Deliver and StepDown are omitted. They enable no other step, and Agreement follows from LeaderCompleteness. *)
ReducedNext ==
    \E oldest \in {Oldest} :
        LET epochs == IF ~Serial THEN Epoch
                      ELSE Epoch \intersect IF MayEnd(oldest) THEN {oldest, oldest + 1} ELSE {oldest}
        IN  \E s \in Server :
                \/ \E e \in epochs : Discover(s, e) /\ InCast(s)'
                \/ acceptedEpoch[s] >= oldest /\ Participate(s)
                \/ Learn(s)

(* States are equal if they differ only in deliveries, or in epochs and acknowledgements that no step will use. *)
Relevant ==
    LET oldest == Oldest
        live == {s \in Server : acceptedEpoch[s] >= oldest}
        leaders == {s \in live : leading[s] > 0}
        waiting == {s \in leaders : \A b \in initial : b.epoch = leading[s] => b.leader # s}
    IN  <<history, currentEpoch, configs, initial, joint, committed,
          [s \in live |-> acceptedEpoch[s]],
          [s \in leaders |-> acked[leading[s]]],
          {m \in messages : m.epoch >= oldest /\ (m.type = "ACKEPOCH" => m.to \in waiting /\ leading[m.to] = m.epoch)}>>

(* The weakest form of LeaderCompleteness: a violation means that clients see a committed transaction disappear. *)
NoCommitIsLost == \A d, e \in Epoch : d < e /\ Established(d) /\ Established(e) => IsPrefix(Committed(d), Initial(e))
=============================================================================
