import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import com.fasterxml.jackson.databind.node.ArrayNode;
import com.fasterxml.jackson.databind.node.ObjectNode;
import java.io.BufferedOutputStream;
import java.io.BufferedReader;
import java.io.ByteArrayOutputStream;
import java.io.IOException;
import java.io.InputStreamReader;
import java.io.OutputStream;
import java.math.BigInteger;
import java.nio.charset.StandardCharsets;
import java.util.Arrays;
import java.util.Random;
import org.apache.avro.Schema;
import org.apache.avro.SchemaCompatibility;
import org.apache.avro.io.Encoder;
import org.apache.avro.io.EncoderFactory;

/**
 * Java's verdicts on pairs of Avro schemas. It answers each line of JSON on stdin with one on stdout.
 *
 * <p>An answer has both schemas as Java prints them, the rules that the pair breaks, and a random payload of the writer.
 */
public class Verdicts {
    private static final ObjectMapper JSON = new ObjectMapper();
    private static final int DEPTH_MAX = 12;

    public static void main(String[] arguments) throws IOException {
        BufferedReader in = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        try (OutputStream out = new BufferedOutputStream(System.out)) {
            for (String line = in.readLine(); line != null; line = in.readLine()) {
                out.write(JSON.writeValueAsBytes(answer(JSON.readTree(line), new Random(line.hashCode()))));
                out.write('\n');
            }
        }
    }

    private static ObjectNode answer(JsonNode question, Random random) throws IOException {
        ObjectNode answer = JSON.createObjectNode();
        Schema reader = parse(question, "reader", answer);
        Schema writer = parse(question, "writer", answer);
        if (reader != null && writer != null) {
            ArrayNode rules = answer.putArray("rules");
            try {
                SchemaCompatibility.checkReaderWriterCompatibility(reader, writer).getResult().getIncompatibilities()
                    .forEach(it -> rules.add(it.getType().name()));
            } catch (RuntimeException error) {
                boolean isAmbiguous = String.valueOf(error.getMessage()).contains("matches multiple fields");
                rules.add(isAmbiguous ? "AMBIGUOUS_FIELD_ALIAS" : error.toString());
            }
        }
        if (writer != null) {
            ByteArrayOutputStream payload = new ByteArrayOutputStream();
            if (write(writer, EncoderFactory.get().directBinaryEncoder(payload, null), random, 0)) {
                answer.put("payload", payload.toByteArray());
            }
        }
        return answer;
    }

    private static Schema parse(JsonNode question, String key, ObjectNode answer) {
        try {
            Schema.Parser parser = new Schema.Parser();
            question.get("imports").forEach(it -> parser.parse(it.asText()));
            Schema schema = parser.parse(question.get(key).asText());
            answer.put(key, schema.toString()).put(key + "_is_stable", isStable(schema.toString()));
            return schema;
        } catch (RuntimeException | StackOverflowError error) {
            answer.putNull(key).withArray("refusals").add(error.toString());
            return null;
        }
    }

    /** Whether Java reads its own text as the same schema. */
    private static boolean isStable(String text) {
        try {
            return new Schema.Parser().parse(text).toString().equals(text);
        } catch (RuntimeException error) {
            return false;
        }
    }

    private static double number(Random random, int exponentMax) {
        return random.nextGaussian() * Math.pow(10, random.nextInt(2 * exponentMax) - exponentMax);
    }

    /** Returns false if the value goes too deep, or if a type has no values. */
    private static boolean write(Schema schema, Encoder out, Random random, int depth) throws IOException {
        if (depth > DEPTH_MAX) {
            return false;
        }
        String logical = schema.getLogicalType() == null ? "" : schema.getLogicalType().getName();
        switch (schema.getType()) {
            case NULL -> out.writeNull();
            case BOOLEAN -> out.writeBoolean(random.nextBoolean());
            case INT -> out.writeInt(logical.isEmpty() ? random.nextInt() >> random.nextInt(32) : random.nextInt(99_999));
            case LONG -> out.writeLong(
                logical.equals("time-micros") ? random.nextLong(86_400_000_000L) : random.nextLong() >> random.nextInt(64));
            case FLOAT -> out.writeFloat((float) number(random, 40));
            case DOUBLE -> out.writeDouble(number(random, 320));
            case STRING -> out.writeString("\u00e9\"\n\ud83d\ude00".repeat(random.nextInt(3)));
            // A decimal has its fewest bytes, because we write it that way.
            case BYTES -> out.writeBytes(BigInteger.valueOf(random.nextInt(199) - 99).toByteArray());
            case FIXED -> {
                byte[] bytes = new byte[schema.getFixedSize()];
                random.nextBytes(bytes);
                if (schema.getObjectProp("precision") != null) {
                    Arrays.fill(bytes, 0, Math.max(bytes.length - 1, 0), (byte) 0);
                }
                out.writeFixed(bytes);
            }
            case ENUM -> {
                if (schema.getEnumSymbols().isEmpty()) {
                    return false;
                }
                out.writeEnum(random.nextInt(schema.getEnumSymbols().size()));
            }
            case UNION -> {
                if (schema.getTypes().isEmpty()) {
                    return false;
                }
                int branch = random.nextInt(schema.getTypes().size());
                out.writeIndex(branch);
                return write(schema.getTypes().get(branch), out, random, depth + 1);
            }
            case RECORD -> {
                for (Schema.Field field : schema.getFields()) {
                    if (!write(field.schema(), out, random, depth + 1)) {
                        return false;
                    }
                }
            }
            case ARRAY, MAP -> {
                boolean isMap = schema.getType() == Schema.Type.MAP;
                int count = random.nextInt(3);
                out.setItemCount(count);
                for (int item = 0; item < count; item++) {
                    if (isMap) {
                        out.writeString("key" + item);
                    }
                    if (!write(isMap ? schema.getValueType() : schema.getElementType(), out, random, depth + 1)) {
                        return false;
                    }
                }
                out.writeArrayEnd();
            }
        }
        return true;
    }
}
