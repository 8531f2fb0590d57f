"""Authorization with ACLs, principals from certificates, and OAUTHBEARER tokens."""
