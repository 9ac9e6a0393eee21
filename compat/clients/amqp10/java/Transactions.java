import jakarta.jms.Connection;
import jakarta.jms.JMSException;
import jakarta.jms.MessageConsumer;
import jakarta.jms.Session;

/** Scenarios for transacted sessions. */
final class Transactions {
    @Scenario("Sends to a queue and a topic appear at the commit")
    static void commitSends(Scene scene) throws JMSException {
        MessageConsumer subscriber = scene.session().createConsumer(scene.topic);
        Session session = scene.session(Session.SESSION_TRANSACTED);
        session.commit();
        Scene.send(session, scene.queue, "a", "b");
        Scene.send(session, scene.topic, "c");
        scene.left();
        Scene.only(subscriber);
        session.commit();
        scene.left("a", "b");
        Scene.only(subscriber, "c");
    }

    @Scenario("A rollback drops sends, and so does a close")
    static void rollbackSends(Scene scene) throws JMSException {
        try (Connection connection = scene.connect()) {
            Session session = connection.createSession(Session.SESSION_TRANSACTED);
            Scene.send(session, scene.queue, "rolled back");
            session.rollback();
            Scene.send(session, scene.queue, "committed");
            session.commit();
            Scene.send(session, scene.queue, "open");
        }
        scene.left("committed");
    }

    @Scenario("A rollback delivers messages again in order, and a commit removes them")
    static void rollbackReceives(Scene scene) throws JMSException {
        scene.send(scene.queue, "a", "b");
        try (Connection connection = scene.connect()) {
            Session session = connection.createSession(Session.SESSION_TRANSACTED);
            MessageConsumer consumer = session.createConsumer(scene.queue);
            for (int count = 1; count <= 3; count++) {
                session.rollback();
                Scene.delivered(consumer, "a", count);
                Scene.delivered(consumer, "b", count);
            }
            session.commit();
        }
        scene.left();
    }

    @Scenario("A close returns what an open transaction has received")
    static void closeInTransaction(Scene scene) throws JMSException {
        scene.send(scene.queue, "a", "b");
        try (Connection connection = scene.connect()) {
            Session session = connection.createSession(Session.SESSION_TRANSACTED);
            MessageConsumer consumer = session.createConsumer(scene.queue);
            Scene.got(consumer, "a");
            session.commit();
            Scene.got(consumer, "b");
        }
        Scene.delivered(scene.session().createConsumer(scene.queue), "b", 2);
    }

    @Scenario("One transaction receives and sends, and commits after its consumer has closed")
    static void receiveAndSend(Scene scene) throws JMSException {
        scene.send(scene.queue, "in");
        MessageConsumer subscriber = scene.session().createConsumer(scene.topic);
        try (Connection connection = scene.connect()) {
            Session session = connection.createSession(Session.SESSION_TRANSACTED);
            try (MessageConsumer consumer = session.createConsumer(scene.queue)) {
                Scene.got(consumer, "in");
                Scene.send(session, scene.topic, "first try");
                session.rollback();
                Scene.got(consumer, "in");
                Scene.send(session, scene.topic, "second try");
            }
            session.commit();
        }
        Scene.only(subscriber, "second try");
        scene.left();
    }
}
