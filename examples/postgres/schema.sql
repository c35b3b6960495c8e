-- The row that names a tenant holds its seal: the epoch of the last replica that
-- began to serve it. Only that epoch can write.
CREATE TABLE IF NOT EXISTS tenant (
	name  text PRIMARY KEY,
	epoch bigint NOT NULL DEFAULT 0
);

CREATE TABLE IF NOT EXISTS entry (
	tenant text REFERENCES tenant,
	seq    bigint,
	epoch  bigint NOT NULL, -- that wrote it
	id     text NOT NULL,   -- its writer's name for it: a repeated request has the same
	text   text NOT NULL,
	PRIMARY KEY (tenant, seq),
	UNIQUE (tenant, id)
);

-- For -on-demand. A deleted tenant keeps its row, because the seal must remain.
ALTER TABLE tenant
	ADD COLUMN IF NOT EXISTS deleted      boolean NOT NULL DEFAULT false,
	ADD COLUMN IF NOT EXISTS erased_below bigint  NOT NULL DEFAULT 0; -- entries of lower epochs are dead
