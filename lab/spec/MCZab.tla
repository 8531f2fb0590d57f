-------------------------------- MODULE MCZab --------------------------------
(* Zab with bounds that TLC can check exhaustively. The servers are symmetric. *)
EXTENDS Zab, TLC

Alike == Permutations(Server)
=============================================================================
