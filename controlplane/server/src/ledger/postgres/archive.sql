-- Made at the first trim, without a new version of the tables, so that an older build can share the database.

CREATE TABLE felix_ledger_archive (
    first_revision bigint PRIMARY KEY,
    -- The records from that revision on, compressed.
    records bytea NOT NULL,
    -- The 32-byte chain of each.
    chains bytea NOT NULL
);

CREATE OR REPLACE FUNCTION felix_ledger_append_only() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    IF TG_OP = 'DELETE' AND current_setting('felix.archiving', true) = 'on' THEN
        RETURN NULL;
    END IF;
    RAISE EXCEPTION 'records of a Felix ledger are never changed or removed';
END
$$;

CREATE TRIGGER felix_ledger_append_only BEFORE UPDATE OR DELETE OR TRUNCATE ON felix_ledger_archive
    FOR EACH STATEMENT EXECUTE FUNCTION felix_ledger_append_only();
