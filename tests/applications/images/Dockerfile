# Each stage stands in for a published image, with the volumes, ports and variables that Compose files expect of it.

FROM debian-packages AS nginx
RUN rm /etc/nginx/sites-enabled/default && mkdir -p /var/log/nginx
STOPSIGNAL SIGQUIT
CMD ["nginx", "-g", "daemon off; error_log stderr;"]

FROM debian-packages AS mariadb
RUN install -d -o mysql /var/lib/mysql /run/mysqld
COPY --chmod=755 <<'END' /entrypoint
#!/bin/sh -e
if [ ! -d /var/lib/mysql/mysql ]; then
    mariadb-install-db --user=mysql --skip-test-db --skip-name-resolve >/dev/null
fi
cat >/tmp/init.sql <<SQL
CREATE DATABASE IF NOT EXISTS $MYSQL_DATABASE;
GRANT ALL ON $MYSQL_DATABASE.* TO '$MYSQL_USER'@'%' IDENTIFIED BY '$MYSQL_PASSWORD';
SQL
exec mariadbd --user=mysql --bind-address=0.0.0.0 --skip-name-resolve --init-file=/tmp/init.sql "$@"
END
VOLUME /var/lib/mysql
ENTRYPOINT ["/entrypoint"]

FROM debian-packages AS wordpress
RUN rm -rf /var/www/html/* && mkdir -p /run/php && sed -i 's/^listen = .*/listen = 9000\nclear_env = no/' /etc/php/*/fpm/pool.d/www.conf
COPY <<'END' /usr/share/wordpress/wp-config.php
<?php
foreach (['HOST', 'NAME', 'USER', 'PASSWORD'] as $key) define("DB_$key", getenv("WORDPRESS_DB_$key"));
define('WP_SITEURL', getenv('WORDPRESS_URL'));
define('WP_HTTP_BLOCK_EXTERNAL', true);
define('DISABLE_WP_CRON', true);
$table_prefix = 'wp_';
require_once ABSPATH . 'wp-settings.php';
END
COPY --chmod=755 <<'END' /entrypoint
#!/bin/sh -e
if [ ! -e /var/www/html/.installed ]; then
    tar -chC /usr/share/wordpress --ignore-failed-read --exclude=.htaccess . | tar -xC /var/www/html
    chown -R www-data /var/www/html
    touch /var/www/html/.installed
fi
exec php-fpm8.2 --nodaemonize --force-stderr
END
VOLUME /var/www/html
STOPSIGNAL SIGQUIT
ENTRYPOINT ["/entrypoint"]

FROM debian-packages AS gitea
COPY gitea /opt/gitea
RUN useradd --uid 1000 --home-dir /data/git git
COPY --chmod=755 <<'END' /entrypoint
#!/bin/sh -e
install -d -o git /data/git /data/gitea
gitea="setpriv --reuid git --regid git --clear-groups env HOME=/data/git USER=git /opt/gitea/bin/gitea -w /data/gitea -c /data/gitea/app.ini"
if [ ! -e /data/gitea/.installed ]; then
    printf '%s\n' '[database]' DB_TYPE=sqlite3 '[security]' INSTALL_LOCK=true '[server]' DISABLE_SSH=true OFFLINE_MODE=true \
        '[cron.update_checker]' ENABLED=false | install -o git /dev/stdin /data/gitea/app.ini
    $gitea migrate
    $gitea admin user create --admin --username owner --password password --email owner@example.com --must-change-password=false
    touch /data/gitea/.installed
fi
exec $gitea web
END
VOLUME /data
ENTRYPOINT ["/entrypoint"]

FROM debian-packages AS prometheus
RUN install -d -o nobody /prometheus
USER nobody
VOLUME /prometheus
ENTRYPOINT ["prometheus"]

FROM debian-packages AS pushgateway
USER nobody
ENTRYPOINT ["prometheus-pushgateway", "--persistence.file="]

FROM debian-packages AS redis
VOLUME /data
WORKDIR /data
CMD ["redis-server", "--protected-mode", "no"]

FROM debian-packages AS mongo
COPY mongodb /opt/mongodb
VOLUME /data/db /data/configdb
CMD ["/opt/mongodb/bin/mongod", "--bind_ip_all", "--quiet"]
