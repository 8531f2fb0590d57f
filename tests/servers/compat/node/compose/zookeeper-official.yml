# Written for the official zookeeper image, with bind mounts that belong to root and 0.0.0.0 for the member itself.
services:
  zk1:
    image: quorate-zookeeper
    volumes: ["./zk1/data:/data", "./zk1/datalog:/datalog"]
    environment:
      ZOO_MY_ID: 1
      ZOO_SERVERS: server.1=0.0.0.0:2888:3888;2181 server.2=zk2:2888:3888;2181 server.3=zk3:2888:3888;2181
  zk2:
    image: quorate-zookeeper
    volumes: ["./zk2/data:/data", "./zk2/datalog:/datalog"]
    environment:
      ZOO_MY_ID: 2
      ZOO_SERVERS: server.1=zk1:2888:3888;2181 server.2=0.0.0.0:2888:3888;2181 server.3=zk3:2888:3888;2181
      ZOO_LOG4J_PROP: WARN,CONSOLE
  zk3:
    image: quorate-zookeeper
    volumes: ["./zk3/data:/data", "./zk3/datalog:/datalog"]
    environment:
      ZOO_MY_ID: 3
      ZOO_SERVERS: server.1=zk1:2888:3888 server.2=zk2:2888:3888 server.3=0.0.0.0:2888:3888
      ZOO_CFG_EXTRA: clientPort=2181
      JVMFLAGS: -Xmx512m -Djute.maxbuffer=4194304
