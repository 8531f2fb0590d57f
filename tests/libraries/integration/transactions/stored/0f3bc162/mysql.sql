CREATE TABLE `quorate_decisions` (
  `gtid` varbinary(64) NOT NULL,
  `version` bigint(20) NOT NULL,
  `settled` tinyint(4) NOT NULL,
  `record` mediumblob NOT NULL,
  PRIMARY KEY (`gtid`),
  KEY `settled` (`settled`)
) ENGINE=InnoDB DEFAULT CHARSET=latin1 COLLATE=latin1_swedish_ci;
INSERT INTO quorate_decisions VALUES ('q.second.01mbjw2v0vyd0me0360ns6bvt5n40x6vy6.1tk0', 1, 1, '{\"v\":1,\"gtid\":\"q.second.01mbjw2v0vyd0me0360ns6bvt5n40x6vy6.1tk0\",\"decision\":\"commit\",\"branches\":{\"orders\":\"727 1799150985373:00000001:0/1537840:7727294638554486548\"},\"at\":1799150988.537,\"by\":\"web:18250:f3c71b\",\"done\":true}');
CREATE TABLE `quorate_registers` (
  `name` varbinary(128) NOT NULL,
  `version` bigint(20) NOT NULL,
  `value` mediumblob NOT NULL,
  PRIMARY KEY (`name`)
) ENGINE=InnoDB DEFAULT CHARSET=latin1 COLLATE=latin1_swedish_ci;
INSERT INTO quorate_registers VALUES ('second/quorate-enrollments/n4', 1, '{\"n40x6vy6\": 1799150993.315}');
INSERT INTO quorate_registers VALUES ('second/quorate-log/barrier', 5, '');
INSERT INTO quorate_registers VALUES ('second/quorate-log/horizon', 1, '');
INSERT INTO quorate_registers VALUES ('second/quorate-log/server', 2, '{\"created\": 1799150988.215706, \"incarnation\": \"vm:6202:1:6094118282\", \"noticed\": 1799150988.2431014, \"compared\": [\"orders\"]}');
INSERT INTO quorate_registers VALUES ('second/quorate-servers/incarnations', 1, '{\"stock\": {\"incarnation\": \"vm:6202:1:6094118282\", \"cursor\": null, \"forgotten\": 0.0, \"doubtful\": 0.0}, \"orders\": {\"incarnation\": \"7727294638554486548:00000001:1799150985373\", \"cursor\": null, \"forgotten\": 0.0, \"doubtful\": 0.0}}');
CREATE TABLE `quorate_txn` (
  `until` bigint(20) NOT NULL,
  `gtrid` varbinary(64) NOT NULL,
  `branch` varbinary(64) NOT NULL,
  `kind` tinyint(4) NOT NULL,
  PRIMARY KEY (`until`,`gtrid`,`branch`)
) ENGINE=InnoDB DEFAULT CHARSET=latin1 COLLATE=latin1_swedish_ci;
INSERT INTO quorate_txn VALUES (1799151048815, 'q.shop.01mbjw2vgfkgy4hbbghs5ft6ggeq8yg667.1tk0', 'stock', 0);
XA START 'q.shop.01mbjw2vt196vy08garja2z5w20s566gm6.1tk0', 'stock', 1364345172;
UPDATE accounts SET balance = balance + 7 WHERE id = 1;
INSERT INTO quorate_txn VALUES (1799151049121, 'q.shop.01mbjw2vt196vy08garja2z5w20s566gm6.1tk0', 'stock', 0);
XA END 'q.shop.01mbjw2vt196vy08garja2z5w20s566gm6.1tk0', 'stock', 1364345172;
XA PREPARE 'q.shop.01mbjw2vt196vy08garja2z5w20s566gm6.1tk0', 'stock', 1364345172;
