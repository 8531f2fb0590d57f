CREATE TABLE `quorate_dead_letters` (
  `consumer` varchar(255) NOT NULL,
  `id` varchar(400) NOT NULL,
  `topic` varchar(255) NOT NULL,
  `event` longtext NOT NULL,
  `error` text NOT NULL,
  `failed_at` datetime(6) NOT NULL DEFAULT utc_timestamp(6),
  `replay` tinyint(1) NOT NULL DEFAULT 0,
  PRIMARY KEY (`consumer`,`id`),
  KEY `quorate_dead_letters_replay` (`consumer`,`replay`,`failed_at`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin;
CREATE TABLE `quorate_decisions` (
  `gtid` varbinary(64) NOT NULL,
  `version` bigint(20) NOT NULL,
  `settled` tinyint(4) NOT NULL,
  `record` mediumblob NOT NULL,
  PRIMARY KEY (`gtid`),
  KEY `settled` (`settled`)
) ENGINE=InnoDB DEFAULT CHARSET=latin1 COLLATE=latin1_swedish_ci;
INSERT INTO quorate_decisions VALUES ('q.second.01mbjw33fvr0qmvtcar77f81a2bhjhryh1.1tk0', 1, 1, '{\"v\":1,\"gtid\":\"q.second.01mbjw33fvr0qmvtcar77f81a2bhjhryh1.1tk0\",\"decision\":\"commit\",\"branches\":{\"orders\":\"727 1799150992891:00000001:0/1537840:7727294669116594135\"},\"at\":1799150997.145,\"by\":\"web:18474:013a28\",\"done\":true}');
CREATE TABLE `quorate_inbox` (
  `consumer` varbinary(1020) NOT NULL,
  `id` varbinary(1020) NOT NULL,
  `received_at` datetime(6) NOT NULL DEFAULT utc_timestamp(6),
  PRIMARY KEY (`consumer`,`id`),
  KEY `quorate_inbox_age` (`consumer`,`received_at`)
) ENGINE=InnoDB DEFAULT CHARSET=latin1 COLLATE=latin1_swedish_ci;
INSERT INTO quorate_inbox VALUES ('billing', '11111111-2222-4333-8444-555555555555', '2027-01-05 12:09:57.889968');
CREATE TABLE `quorate_outbox` (
  `id` char(36) NOT NULL,
  `aggregatetype` varchar(255) NOT NULL,
  `aggregateid` varchar(255) NOT NULL,
  `type` varchar(255) NOT NULL,
  `payload` longblob DEFAULT NULL,
  `traceparent` text DEFAULT NULL,
  `tracestate` text DEFAULT NULL,
  `headers` longtext DEFAULT NULL,
  `sequence_number` bigint(20) NOT NULL AUTO_INCREMENT,
  `created_at` datetime(6) NOT NULL DEFAULT utc_timestamp(6),
  `error` text DEFAULT NULL,
  PRIMARY KEY (`sequence_number`),
  CONSTRAINT `quorate_outbox_id_is_uuid` CHECK (`id` regexp '^[0-9A-Fa-f]{8}(-[0-9A-Fa-f]{4}){3}-[0-9A-Fa-f]{12}$' and `id` <> '00000000-0000-0000-0000-000000000000'),
  CONSTRAINT `quorate_outbox_aggregatetype_fits_topic` CHECK (char_length(`aggregatetype`) > 0 and !(`aggregatetype` regexp '[^A-Za-z0-9._-]')),
  CONSTRAINT `quorate_outbox_names_not_empty` CHECK (char_length(`aggregateid`) > 0 and char_length(`type`) > 0),
  CONSTRAINT `quorate_outbox_headers_are_object` CHECK (`headers` is null or json_valid(`headers`) and json_type(`headers`) = 'OBJECT')
) ENGINE=InnoDB AUTO_INCREMENT=3 DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin;
INSERT INTO quorate_outbox VALUES ('3207cf89-1740-487a-b865-15304edb5881', 'stored', '17', 'created', '{\"item\": \"\\u82f9\\u679c\"}', NULL, NULL, '{\"tenant\": \"a\"}', 1, '2027-01-05 12:09:57.888035', NULL);
INSERT INTO quorate_outbox VALUES ('8dca4d3c-1760-4ad6-b446-1b42e3e6ac33', 'stored', '17', 'paid', 'paid', NULL, NULL, NULL, 2, '2027-01-05 12:09:57.889287', NULL);
CREATE TABLE `quorate_outbox_lease` (
  `id` int(11) NOT NULL,
  `holder` varchar(255) NOT NULL,
  `expires_at` datetime(6) NOT NULL,
  PRIMARY KEY (`id`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin;
CREATE TABLE `quorate_registers` (
  `name` varbinary(128) NOT NULL,
  `version` bigint(20) NOT NULL,
  `value` mediumblob NOT NULL,
  PRIMARY KEY (`name`)
) ENGINE=InnoDB DEFAULT CHARSET=latin1 COLLATE=latin1_swedish_ci;
INSERT INTO quorate_registers VALUES ('second/quorate-enrollments/bh', 1, '{\"bhjhryh1\": 1799151001.987}');
INSERT INTO quorate_registers VALUES ('second/quorate-log/barrier', 7, '');
INSERT INTO quorate_registers VALUES ('second/quorate-log/horizon', 1, '');
INSERT INTO quorate_registers VALUES ('second/quorate-log/server', 2, '{\"created\": 1799150996.8782003, \"incarnation\": \"vm:6204:1:6094118289\", \"noticed\": 1799150996.9239347, \"compared\": [\"orders\"]}');
INSERT INTO quorate_registers VALUES ('second/quorate-servers/incarnations', 1, '{\"stock\": {\"incarnation\": \"vm:6204:1:6094118289\", \"cursor\": null, \"forgotten\": 0.0, \"doubtful\": 0.0, \"orphan\": null}, \"orders\": {\"incarnation\": \"7727294669116594135:00000001:1799150992891\", \"cursor\": null, \"forgotten\": 0.0, \"doubtful\": 0.0, \"orphan\": null}}');
CREATE TABLE `quorate_txn` (
  `until` bigint(20) NOT NULL,
  `gtrid` varbinary(64) NOT NULL,
  `branch` varbinary(64) NOT NULL,
  `kind` tinyint(4) NOT NULL,
  PRIMARY KEY (`until`,`gtrid`,`branch`)
) ENGINE=InnoDB DEFAULT CHARSET=latin1 COLLATE=latin1_swedish_ci;
INSERT INTO quorate_txn VALUES (1799151057351, 'q.shop.01mbjw33v7ytp70z96gpw7h4dbvwd5ptnf.1tk0', 'stock', 0);
XA START 'q.shop.01mbjw34djfh32mze6txkwdbebpc5c1e2w.1tk0', 'stock', 1364345172;
UPDATE accounts SET balance = balance + 7 WHERE id = 1;
INSERT INTO quorate_txn VALUES (1799151057938, 'q.shop.01mbjw34djfh32mze6txkwdbebpc5c1e2w.1tk0', 'stock', 0);
XA END 'q.shop.01mbjw34djfh32mze6txkwdbebpc5c1e2w.1tk0', 'stock', 1364345172;
XA PREPARE 'q.shop.01mbjw34djfh32mze6txkwdbebpc5c1e2w.1tk0', 'stock', 1364345172;
