-- The last line of a host that has fallen silent.
INSERT INTO logs.syslog (year, line)
SELECT extract(year FROM at), to_char(at, 'Mon DD HH24:MI:SS') || ' bastion sshd[812]: Received signal 15'
FROM (SELECT now() - INTERVAL '12 minutes' AS at) last_seen;
