CREATE TABLE tenure_fence (name bytea PRIMARY KEY, epoch bigint NOT NULL, owner bytea NOT NULL);
INSERT INTO tenure_fence VALUES ('shop/zoë', 129000000000, 'r1/earlier');
