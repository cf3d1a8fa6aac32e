/* Prints the keys that match a pattern, and then every change to them, once and in order.
 * It uses only libnats; see "Follow keys" in docs/guide/watching.md.
 *
 *     cc -o follow follow.c -lnats        Debian: apt install libnats-dev
 *     ./follow 'app.>' nats://127.0.0.1:4222
 *
 * Like the nats CLI, it reads NATS_USER, NATS_PASSWORD and NATS_CA.
 */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <nats/nats.h>

static void must(natsStatus s) {
    if (s != NATS_OK) {
        fprintf(stderr, "follow: %s\n", natsStatus_GetText(s));
        exit(1);
    }
}

/* Returns "" if the message lacks the header. The result lives as long as the message. */
static const char *header(natsMsg *m, const char *name) {
    const char *value;
    return m && natsMsgHeader_Get(m, name, &value) == NATS_OK ? value : "";
}

/* Each entry is the line "OP REVISION TIME TTL LENGTH KEY", the value, and a newline. The key is percent-encoded. */
static void print_entries(natsMsg *reply) {
    const char *data = natsMsg_GetData(reply);
    for (size_t at = 0, size = natsMsg_GetDataLength(reply); at < size;) {
        const char *field[7] = {data + at}; /* the last one is the value, which may contain any byte */
        for (int i = 1; i < 7; i++)
            field[i] = strpbrk(field[i - 1], " \n") + 1;
        size_t length = strtoul(field[4], NULL, 10);
        printf("%.*s%.*s ", (int)(field[2] - field[0]), field[0], (int)(field[6] - field[5] - 1), field[5]);
        fwrite(field[6], 1, length + 1, stdout);
        at = field[6] - data + length + 1;
    }
}

static natsConnection *connect_to(const char **urls, int count) {
    const char *user = getenv("NATS_USER"), *ca = getenv("NATS_CA");
    natsOptions *options;
    natsConnection *conn;
    must(natsOptions_Create(&options));
    must(natsOptions_SetServers(options, urls, count));
    must(natsOptions_SetMaxReconnect(options, -1));
    must(natsOptions_SetPingInterval(options, 5000));
    must(natsOptions_SetFailRequestsOnDisconnect(options, true)); /* the reply is lost */
    if (user && *user) {
        char inbox[256];
        snprintf(inbox, sizeof inbox, "_INBOX_%s", user);
        must(natsOptions_SetUserInfo(options, user, getenv("NATS_PASSWORD")));
        must(natsOptions_SetCustomInboxPrefix(options, inbox));
    }
    if (ca && *ca) {
        must(natsOptions_SetSecure(options, true));
        must(natsOptions_LoadCATrustedCertificates(options, ca));
    }
    must(natsConnection_Connect(&conn, options));
    natsOptions_Destroy(options);
    return conn;
}

/* Rights are granted by subject, so that ends with the tokens before the first wildcard. */
static void find_subject(char *subject, size_t size, const char *pattern) {
    snprintf(subject, size, "kv.since.%s.", pattern);
    char *end = subject + strlen("kv.since");
    for (size_t token; (token = strcspn(end + 1, ".*> \t\r\n")) > 0 && end[1 + token] == '.';)
        end += 1 + token;
    *end = '\0';
}

int main(int argc, const char **argv) {
    if (argc < 3) {
        fprintf(stderr, "usage: follow PATTERN URL...\n");
        return 2;
    }
    natsConnection *conn = connect_to(argv + 2, argc - 2);
    char subject[3200];
    find_subject(subject, sizeof subject, argv[1]);

    natsMsg *previous = NULL; /* the last good reply, which holds the position */
    int pause = 50;           /* milliseconds before the next retry */
    while (!natsConnection_IsClosed(conn)) {
        natsMsg *request, *reply = NULL;
        must(natsMsg_Create(&request, subject, NULL, argv[1], strlen(argv[1])));
        must(natsMsgHeader_Set(request, "Kv-Follow", "5s"));
        if (previous)
            must(natsMsgHeader_Set(request, "Kv-Position", header(previous, "Watch-Position")));
        natsStatus s = NATS_CONNECTION_DISCONNECTED;
        if (!natsConnection_IsReconnecting(conn)) /* the library would save up an outage's requests */
            s = natsConnection_RequestMsg(&reply, conn, request, 10000);
        natsMsg_Destroy(request);
        const char *code = header(reply, "Nats-Service-Error-Code");
        if (!strcmp(code, "400") || !strcmp(code, "413")) { /* no retry can fix these */
            fprintf(stderr, "follow: %s: %s\n", code, header(reply, "Nats-Service-Error"));
            return 1;
        }
        const char *violation;
        if (!previous && natsConnection_GetLastError(conn, &violation) == NATS_NOT_PERMITTED) {
            fprintf(stderr, "follow: %s\n", violation);
            return 1;
        }
        if (!*header(reply, "Watch-Position")) {
            fprintf(stderr, "follow: may be out of date: %s\n", s == NATS_OK ? header(reply, "Nats-Service-Error") : natsStatus_GetText(s));
            natsMsg_Destroy(reply);
            nats_Sleep(pause);
            pause = pause < 666 ? pause * 3 / 2 : 1000;
            continue;
        }
        pause = 50;
        if (*header(reply, "Watch-Reset"))
            puts("reset"); /* forget your keys; the current values follow */
        print_entries(reply);
        if (*header(reply, "Kv-Last"))
            puts("consistent"); /* the store has had this state, but may have moved on */
        fflush(stdout);
        natsMsg_Destroy(previous);
        previous = reply;
    }
    must(NATS_CONNECTION_CLOSED);
}
