"""Authorization with ACLs, principals from certificates, OAUTHBEARER tokens, and the SASL credentials of nodes."""
