# Written for apache/kafka, which needs no variables.
services:
  broker:
    image: quorate-kafka
