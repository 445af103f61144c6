-- The periodic survey of a running server; see survey.rs.
WITH files AS MATERIALIZED (SELECT * FROM pg_file_settings),
settings AS MATERIALIZED (
    SELECT name, boot_val, source, pending_restart, setting,
        CASE WHEN vartype <> 'bool' THEN value WHEN lower(value) ~ '^(on|t|y|1)' THEN 'on' ELSE 'off' END AS value
    FROM pg_settings s,
        -- These sources hide the configured value.
        LATERAL (SELECT CASE WHEN source IN ('client', 'command line', 'override')
            THEN coalesce((SELECT f.setting FROM files f WHERE lower(f.name) = lower(s.name) ORDER BY seqno DESC LIMIT 1), boot_val)
            ELSE s.setting END AS value) configured
    WHERE context <> 'internal' AND (source <> 'default' OR pending_restart)
)
SELECT
    -- These errors make the server ignore every reload, including a change of the wait set.
    (SELECT format('%s in %s, line %s', error, sourcefile, sourceline) FROM files
        WHERE error ~ '^(syntax error|unrecognized|could not open)' LIMIT 1) AS file_error,
    -- A reload cannot change the options that pkgctl has derived from the files.
    ARRAY(SELECT name FROM settings WHERE CASE
        WHEN source <> 'command line' THEN pending_restart
        WHEN name = 'ssl' THEN value = 'on' AND (SELECT source FROM settings WHERE name = 'ssl_cert_file') = 'command line'
        WHEN name = 'wal_keep_size' AND value ~ '^\d+ *([kMGT]?B)?$'
            THEN pg_size_bytes(regexp_replace(value, '(\d) *$', '\1MB')) > setting::bigint << 20
    END) AS pending_restart,
    (SELECT coalesce(jsonb_object_agg(name, value), '{}') FROM settings WHERE value IS DISTINCT FROM boot_val) || jsonb_build_object(
        'PostgreSQL version', current_setting('server_version_num'),
        'collation version', (SELECT string_agg(DISTINCT pg_database_collation_actual_version(oid), ',') FROM pg_database),
        'available extensions', (SELECT string_agg(name || default_version, ',' ORDER BY name) FROM pg_available_extensions()),
        'pg_hba.conf', (SELECT string_agg((type, database, user_name, address, netmask, auth_method, options)::text, ',')
            FROM pg_hba_file_rules WHERE user_name <> '{pkgctl_replication}'),
        'pg_ident.conf', (SELECT string_agg((map_name, sys_name, pg_username)::text, ',') FROM pg_ident_file_mappings)
    ) AS compared,
    NOT pg_is_in_recovery() AND current_setting('archive_mode') <> 'off' AND EXISTS (
        SELECT FROM pg_ls_archive_statusdir(), pg_stat_archiver
        WHERE name = last_failed_wal || '.ready' OR (name LIKE '%.ready' AND modification < now() - interval '5 min')
    ) AS is_archiver_stuck,
    (SELECT string_agg(slot_name, ', ') FROM pg_replication_slots slot
        WHERE pg_is_in_recovery() AND NOT active AND restart_lsn IS NOT NULL AND NOT to_jsonb(slot) @> '{"synced": true}'
    ) AS idle_slots
