-- Columns that PostgreSQL 15 lacks are read through to_jsonb. A partition's copy of an index, a
-- constraint or a trigger of its parent is left out.
SELECT CASE WHEN c.oid IS NOT NULL THEN json_build_object(
  'schema', n.nspname, 'name', c.relname, 'kind', c.relkind, 'found', pg_table_is_visible(c.oid),
  'version', current_setting('server_version_num')::integer / 10000, 'encoding', current_setting('server_encoding'),
  'time_zone', current_setting('TimeZone'), 'row_security', c.relrowsecurity,
  'denied', ARRAY(SELECT p FROM unnest('{SELECT,INSERT,UPDATE,DELETE}'::text[]) AS p WHERE NOT has_table_privilege(c.oid, p)),
  'heirs', ARRAY(SELECT h.inhrelid::regclass::text FROM pg_inherits h WHERE h.inhparent = c.oid AND c.relkind <> 'p' ORDER BY 1),
  'rewrites', ARRAY(SELECT w.rulename FROM pg_rewrite w WHERE w.ev_class = c.oid AND w.ev_enabled IN ('O', 'A') ORDER BY 1),

  'parts', (SELECT json_agg(json_build_object(
      'name', r.relname, 'kind', r.relkind, 'persistence', r.relpersistence,
      'method', (SELECT amname FROM pg_am WHERE oid = r.relam),
      'bound', CASE WHEN r.relispartition THEN pg_get_partition_constraintdef(r.oid) END,
      'gaps', (SELECT p.partdefid = 0 AND (p.partstrat <> 'h' OR 1 <> (
          SELECT coalesce(round(sum(1 / substring(pg_get_expr(k.relpartbound, k.oid) FROM 'modulus (\d+)')::numeric), 12), 0)
          FROM pg_inherits h JOIN pg_class k ON k.oid = h.inhrelid WHERE h.inhparent = r.oid))
        FROM pg_partitioned_table p WHERE p.partrelid = r.oid),
      'not_null', ARRAY(SELECT a.attname FROM pg_attribute a WHERE a.attrelid = r.oid AND a.attnum > 0 AND a.attnotnull AND NOT a.attisdropped ORDER BY a.attnum),
      'publications', ARRAY(SELECT p.pubname FROM pg_publication p
        WHERE r.relkind = 'r' AND (p.pubupdate OR p.pubdelete) AND (
          r.relreplident <> 'f' AND pg_get_replica_identity_index(r.oid) IS NULL
            AND EXISTS (SELECT FROM pg_get_publication_tables(p.pubname::text) AS m WHERE m.relid = ANY (f.family))
          OR EXISTS (SELECT FROM pg_publication_rel m WHERE m.prpubid = p.oid AND m.prrelid = ANY (f.family)
            AND (m.prattrs IS NOT NULL OR m.prqual IS NOT NULL AND r.relreplident <> 'f'))) ORDER BY 1),
      'subscribed', EXISTS (SELECT FROM pg_subscription_rel s WHERE s.srrelid = r.oid),
      'unknown', ARRAY(SELECT DISTINCT pg_describe_object(d.classid, d.objid, 0) FROM pg_depend d
        WHERE d.refclassid = 'pg_class'::regclass AND d.refobjid = r.oid AND d.classid <> ALL (
          '{pg_attrdef,pg_class,pg_constraint,pg_policy,pg_proc,pg_publication_rel,pg_rewrite,pg_statistic_ext,pg_trigger,pg_type}'::regclass[]) ORDER BY 1)
    ) ORDER BY r.oid <> c.oid, r.relname)
    FROM pg_class r WHERE r.oid = ANY (f.family)),

  'columns', (SELECT json_agg(json_build_object(
      'name', a.attname,
      'type', CASE y.typnamespace WHEN 'pg_catalog'::regnamespace THEN format_type(a.atttypid, a.atttypmod)
        ELSE format('%I.%I', (SELECT nspname FROM pg_namespace WHERE oid = y.typnamespace), y.typname) END,
      'not_null', a.attnotnull, 'default', coalesce(pg_get_expr(d.adbin, d.adrelid), y.typdefault),
      'labels', (SELECT json_agg(enumlabel ORDER BY enumsortorder) FROM pg_enum WHERE enumtypid = a.atttypid),
      'identity', a.attidentity, 'generated', a.attgenerated,
      'sequence', CASE WHEN a.attidentity <> '' THEN pg_get_serial_sequence(format('%I.%I', n.nspname, c.relname), a.attname)
        ELSE (SELECT format('%I.%I', (SELECT nspname FROM pg_namespace WHERE oid = s.relnamespace), s.relname)
          FROM pg_depend e JOIN pg_class s ON s.oid = e.refobjid AND s.relkind = 'S'
          WHERE e.classid = 'pg_attrdef'::regclass AND e.objid = d.oid AND e.refclassid = 'pg_class'::regclass LIMIT 1) END,
      'collation', (SELECT collname FROM pg_collation WHERE oid = a.attcollation AND NOT collisdeterministic),
      'constrained', y.typtype = 'd' AND EXISTS (
        WITH RECURSIVE base AS (SELECT y.oid, y.typbasetype, y.typnotnull
          UNION ALL SELECT b.oid, b.typbasetype, b.typnotnull FROM pg_type b JOIN base ON b.oid = base.typbasetype)
        SELECT FROM base WHERE base.typnotnull OR EXISTS (SELECT FROM pg_constraint o WHERE o.contypid = base.oid))
    ) ORDER BY a.attnum)
    FROM pg_attribute a JOIN pg_type y ON y.oid = a.atttypid LEFT JOIN pg_attrdef d ON d.adrelid = a.attrelid AND d.adnum = a.attnum
    WHERE a.attrelid = c.oid AND a.attnum > 0 AND NOT a.attisdropped),

  'indexes', (SELECT json_agg(json_build_object(
      'name', x.relname, 'partition', (SELECT relname FROM pg_class WHERE oid = i.indrelid AND oid <> c.oid),
      'method', (SELECT amname FROM pg_am WHERE oid = x.relam), 'columns', k.columns, 'inexact', k.inexact,
      'included', ARRAY(SELECT a.attname FROM generate_series(i.indnkeyatts, i.indnatts - 1) AS p
        JOIN pg_attribute a ON a.attrelid = i.indrelid AND a.attnum = i.indkey[p] ORDER BY p),
      'expressions', pg_get_expr(i.indexprs, i.indrelid), 'where', pg_get_expr(i.indpred, i.indrelid),
      'unique', i.indisunique, 'primary', i.indisprimary, 'exclusion', i.indisexclusion, 'immediate', i.indimmediate,
      'valid', i.indisvalid, 'nulls_not_distinct', i.indnullsnotdistinct,
      'custom', EXISTS (SELECT FROM pg_depend e WHERE e.classid = 'pg_class'::regclass AND e.objid = x.oid AND e.refclassid = ANY ('{pg_proc,pg_operator}'::regclass[]))
    ) ORDER BY i.indrelid <> c.oid, i.indisprimary DESC, x.relname)
    FROM pg_index i JOIN pg_class x ON x.oid = i.indexrelid, LATERAL (
      SELECT json_agg(coalesce(a.attname, '') ORDER BY p) AS columns, json_agg(a.attname) FILTER (WHERE
          EXISTS (SELECT FROM pg_collation WHERE oid = i.indcollation[p] AND NOT collisdeterministic)
          OR NOT (o.opcdefault OR o.opcnamespace = 'pg_catalog'::regnamespace)
          OR o.opcintype = 'bpchar'::regtype AND a.atttypid <> o.opcintype) AS inexact
      FROM generate_series(0, i.indnkeyatts - 1) AS p JOIN pg_opclass o ON o.oid = i.indclass[p]
      LEFT JOIN pg_attribute a ON a.attrelid = i.indrelid AND a.attnum = i.indkey[p]) AS k
    WHERE i.indrelid = ANY (f.family) AND i.indisready AND (i.indrelid = c.oid OR NOT x.relispartition)),

  'constraints', (SELECT json_agg(json_build_object(
      'name', o.conname, 'partition', (SELECT relname FROM pg_class WHERE oid = o.conrelid AND oid <> c.oid),
      'kind', o.contype, 'validated', o.convalidated, 'expr', pg_get_expr(o.conbin, o.conrelid),
      'columns', (SELECT json_agg(a.attname ORDER BY k.n) FROM unnest(o.conkey) WITH ORDINALITY AS k(num, n) JOIN pg_attribute a ON a.attrelid = o.conrelid AND a.attnum = k.num),
      'custom', EXISTS (SELECT FROM pg_depend e WHERE e.classid = 'pg_constraint'::regclass AND e.objid = o.oid AND e.refclassid = ANY ('{pg_proc,pg_operator}'::regclass[])),
      'schema', (SELECT nspname FROM pg_namespace WHERE oid = p.relnamespace), 'table', p.relname,
      'refers', (SELECT json_agg(a.attname ORDER BY k.n) FROM unnest(o.confkey) WITH ORDINALITY AS k(num, n) JOIN pg_attribute a ON a.attrelid = o.confrelid AND a.attnum = k.num),
      'on_delete', o.confdeltype, 'match', o.confmatchtype,
      'period', to_jsonb(o) -> 'conperiod', 'deferrable', o.condeferrable
    ) ORDER BY o.conname, o.conrelid)
    FROM pg_constraint o LEFT JOIN pg_class p ON p.oid = o.confrelid
    WHERE o.conrelid = ANY (f.family) AND (o.conrelid = c.oid OR o.coninhcount = 0) AND to_jsonb(o) ->> 'conenforced' IS DISTINCT FROM 'false'
      AND NOT EXISTS (SELECT FROM pg_constraint q WHERE q.oid = o.conparentid AND q.conrelid = ANY (f.family))),

  'referrers', (SELECT json_agg(json_build_object(
      'name', coalesce((SELECT conname FROM pg_constraint WHERE oid = o.conparentid), o.conname),
      'schema', (SELECT nspname FROM pg_namespace WHERE oid = r.relnamespace), 'table', r.relname,
      'refers', (SELECT json_agg(a.attname) FROM pg_attribute a WHERE a.attrelid = o.confrelid AND a.attnum = ANY (o.confkey)),
      'yields', o.confdeltype = 'c' AND r.relkind = 'r' AND NOT r.relhasrules AND NOT EXISTS (SELECT FROM pg_constraint q WHERE q.confrelid = r.oid)
        AND NOT EXISTS (SELECT FROM pg_trigger g WHERE g.tgrelid = r.oid AND NOT g.tgisinternal AND g.tgname NOT LIKE 'rkcy\_%')
    ) ORDER BY o.conname, o.conrelid)
    FROM pg_constraint o JOIN pg_class r ON r.oid = o.conrelid
    WHERE o.confrelid = ANY (f.family) AND to_jsonb(o) ->> 'conenforced' IS DISTINCT FROM 'false'
      AND NOT EXISTS (SELECT FROM pg_constraint q WHERE q.oid = o.conparentid AND q.confrelid = ANY (f.family))),

  -- In tgtype, 3 is BEFORE and FOR EACH ROW, and 28 is INSERT, DELETE and UPDATE.
  'triggers', (SELECT json_agg(g ORDER BY g.name) FROM (
    SELECT DISTINCT g.tgname AS name, p.proname AS function, g.tgtype & 3 = 3 AS before
    FROM pg_trigger g JOIN pg_proc p ON p.oid = g.tgfoid
    WHERE g.tgrelid = ANY (f.family) AND NOT g.tgisinternal AND g.tgenabled IN ('O', 'A') AND g.tgtype & 28 <> 0 AND p.proname NOT LIKE 'rkcy\_%') AS g)
) END
FROM unnest($1::text[]) WITH ORDINALITY AS t(name, number)
LEFT JOIN pg_class c ON c.oid = to_regclass(t.name)
LEFT JOIN pg_namespace n ON n.oid = c.relnamespace,
LATERAL (SELECT ARRAY(SELECT c.oid UNION SELECT relid::oid FROM pg_partition_tree(c.oid)) AS family) AS f
ORDER BY t.number
