"""Who may do what: access control lists as Kafka's StandardAuthorizer understands them, and what each request needs."""
