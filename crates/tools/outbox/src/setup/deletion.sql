    IF TG_RELID = {outbox_text}::regclass THEN
        DELETE FROM {outbox} AS moved WHERE moved.ctid = NEW.ctid;
        IF NOT FOUND THEN DELETE FROM {outbox} AS moved WHERE moved.{id} = NEW.{id}; END IF;
        RETURN NULL;
    END IF;

    DECLARE deletion text; deleted bigint; BEGIN
        IF has_schema_privilege(TG_TABLE_SCHEMA, 'USAGE') AND has_table_privilege(TG_RELID, 'SELECT')
                AND has_table_privilege(TG_RELID, 'DELETE') AND NOT row_security_active(TG_RELID) THEN
            deletion = concat('DELETE FROM ONLY ', TG_RELID::regclass, ' WHERE true');
        ELSE
            -- Through the parent, the partition's bounds or else the row's keys keep the planner from locking the others.
            -- It cannot use the bounds of a hash or default partition, and the program may not be allowed to name a type in them.
            SELECT concat('DELETE FROM ', {outbox_text}, ' WHERE tableoid = $2', CASE
                WHEN bool_and(partstrat <> 'h' AND partdefid NOT IN (SELECT relid FROM pg_partition_ancestors(TG_RELID))
                    AND coalesce(own.typnamespace = 'pg_catalog'::regnamespace, true))
                THEN ' AND ' || pg_get_partition_constraintdef(TG_RELID)
                ELSE string_agg(concat(' AND (', name, ' = ($1).', name, ' OR ', name, ' IS NULL AND ($1).', name, ' IS NULL)'), '')
                    FILTER (WHERE own.typtype = 'e' OR coalesce(base.typnamespace, own.typnamespace) = 'pg_catalog'::regnamespace) END)
            INTO deletion
            FROM pg_partition_ancestors(TG_RELID) JOIN pg_partitioned_table ON partrelid = relid
                LEFT JOIN pg_attribute ON attrelid = relid AND attnum = ANY (partattrs)
                LEFT JOIN pg_type own ON own.oid = atttypid LEFT JOIN pg_type base ON base.oid = own.typbasetype,
                quote_ident(attname) AS name;
        END IF;

        EXECUTE deletion || ' AND ctid = $3' USING NEW, TG_RELID, NEW.ctid;
        GET DIAGNOSTICS deleted = ROW_COUNT;
        IF deleted = 0 THEN EXECUTE concat(deletion, ' AND ', {id_text}, ' = ($1).', {id_text}) USING NEW, TG_RELID; END IF;
    END;
