---------------------------- MODULE LastResource ----------------------------
(* One transaction whose decision log is in one of its databases: quorate.transactions.database_log.log.

   That database is the "home". Its branch inserts the COMMIT row and commits; the other branches are prepared before.
   There are no clocks: recovery may find the transaction overdue at any time, and the horizon may pass it at any time.
   A process that dies or pauses simply takes no steps. A request that was sent may arrive at any later time. *)

CONSTANTS Other,    \* the participants that prepare
          Sweeper   \* the processes that recover

VARIABLES home,     \* "active", "checked" (against the horizon), "inserted", "committed" or "aborted"
          branch,   \* the state of each other branch
          row,      \* the committed row: "none", "commit" or "abort"
          passed,   \* the horizon is after the transaction's deadline
          phase,    \* the coordinator's: "working", "sent" (its commit) or "lost" (the response)
          belief    \* the decision that each process acts on, or "none"

vars == <<home, branch, row, passed, phase, belief>>
Coordinator == "coordinator"
Process == Sweeper \union {Coordinator}

Init ==
    /\ home = "active" /\ branch = [o \in Other |-> "active"] /\ row = "none" /\ passed = FALSE
    /\ phase = "working" /\ belief = [p \in Process |-> "none"]

Learn(p, decision) == belief[p] = "none" /\ belief' = [belief EXCEPT ![p] = decision]

Prepare(o) ==
    /\ branch[o] = "active" /\ branch' = [branch EXCEPT ![o] = "prepared"]
    /\ UNCHANGED <<home, row, passed, phase, belief>>

Send ==
    /\ phase = "working" /\ \A o \in Other : branch[o] # "active"
    /\ phase' = "sent" /\ UNCHANGED <<home, branch, row, passed, belief>>

(* The home's server executes the request in three steps. A crash, a fence or an error can end it before the last. *)
Check == home = "active" /\ phase # "working" /\ ~passed /\ home' = "checked" /\ UNCHANGED row
Insert == home = "checked" /\ row = "none" /\ home' = "inserted" /\ UNCHANGED row
Commit == home = "inserted" /\ home' = "committed" /\ row' = "commit"
Fail == home \notin {"committed", "aborted"} /\ home' = "aborted" /\ UNCHANGED row
Home == (Check \/ Insert \/ Commit \/ Fail) /\ UNCHANGED <<branch, passed, phase, belief>>

Response ==
    /\ phase = "sent" /\ home = "committed" /\ Learn(Coordinator, "commit")
    /\ UNCHANGED <<home, branch, row, passed, phase>>

(* An error response says no more than a lost one, because it may come after the commit. *)
LoseResponse == phase = "sent" /\ phase' = "lost" /\ UNCHANGED <<home, branch, row, passed, belief>>

Resolves(p) == p \in Sweeper \/ phase = "lost"

(* The insert of ABORT waits for an uncommitted row. *)
WriteAbort(p) ==
    /\ Resolves(p) /\ row = "none" /\ ~passed /\ home # "inserted"
    /\ row' = "abort" /\ Learn(p, "abort")
    /\ UNCHANGED <<home, branch, passed, phase>>

Read(p) == Resolves(p) /\ row # "none" /\ Learn(p, row) /\ UNCHANGED <<home, branch, row, passed, phase>>

(* A sweep presumes an abort below the horizon. The coordinator would raise InDoubtError. *)
Presume(p) ==
    /\ p \in Sweeper /\ row = "none" /\ passed
    /\ Learn(p, "abort") /\ UNCHANGED <<home, branch, row, passed, phase>>

Apply(p, o) ==
    /\ belief[p] # "none" /\ branch[o] = "prepared"
    /\ branch' = [branch EXCEPT ![o] = IF belief[p] = "commit" THEN "committed" ELSE "aborted"]
    /\ UNCHANGED <<home, row, passed, phase, belief>>

(* The horizon waits for the shared lock of a branch that has checked it. *)
Raise ==
    /\ home \notin {"checked", "inserted"}
    /\ passed' = TRUE /\ UNCHANGED <<home, branch, row, phase, belief>>

Forget ==
    /\ passed /\ \A o \in Other : branch[o] # "prepared"
    /\ row' = "none" /\ UNCHANGED <<home, branch, passed, phase, belief>>

Next ==
    \/ Send \/ Home \/ Response \/ LoseResponse \/ Raise \/ Forget
    \/ \E o \in Other : Prepare(o) \/ \E p \in Process : Apply(p, o)
    \/ \E p \in Process : WriteAbort(p) \/ Read(p) \/ Presume(p)

Spec == Init /\ [][Next]_vars

States == {home} \union {branch[o] : o \in Other}
Atomicity == ~({"committed", "aborted"} \subseteq States)
Honesty ==
    /\ belief[Coordinator] = "commit" => "aborted" \notin States
    /\ belief[Coordinator] = "abort" => "committed" \notin States
=============================================================================
